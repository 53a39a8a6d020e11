package mvcc_test

import (
	"bytes"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/mvcc"
)

func corruptAlarm(action pb.AlarmRequest_AlarmAction, member uint64) []byte {
	return request(mvccwire.OpAlarm, &pb.AlarmRequest{Action: action, MemberID: member, Alarm: pb.AlarmType_CORRUPT})
}

func withLock(t *testing.T) *replica {
	r := start(t, mvcc.Options{})
	r.apply(put("a", 1), grant(1), request(mvccwire.OpPut, &pb.PutRequest{Key: []byte("lock"), Lease: 1}))
	return r
}

func TestAFencedKeyspaceSaysNothingOfThePresent(t *testing.T) {
	r, lock, lease := withLock(t), []byte("lock"), &pb.LeaseKeepAliveRequest{ID: 1}
	read := request(mvccwire.OpRange, &pb.RangeRequest{Key: lock})
	ttl := request(mvccwire.OpLeaseInfo, lease)
	confirming := [][]byte{
		request(mvccwire.OpLeaseRenew, lease),
		request(mvccwire.OpMayRenew, lease),
		ttl,
		mvccwire.Request(mvccwire.OpLeases, nil),
		read,
		request(mvccwire.OpRange, &pb.RangeRequest{Key: []byte("a")}),
		request(mvccwire.OpRange, &pb.RangeRequest{Key: []byte("absent")}),
		request(mvccwire.OpRange, &pb.RangeRequest{Key: lock, CountOnly: true}),
		request(mvccwire.OpRangeChunk, everything(0)),
		txn(everything(0)),
		request(mvccwire.OpTxn, &pb.TxnRequest{Compare: []*pb.Compare{{Key: lock, Target: pb.Compare_CREATE}}}),
		request(mvccwire.OpTxn, &pb.TxnRequest{Compare: []*pb.Compare{{Key: []byte("absent")}}}),
	}
	expect := func(when string, want error, requests ...[]byte) {
		t.Helper()
		for _, q := range requests {
			if err := r.serve(q); err != want {
				t.Errorf("%s, request %q: %v, want %v", when, q, err, want)
			}
		}
	}
	r.apply(mvccwire.RaiseCorrupt())
	expect("with replicas that disagree", nil, confirming...)
	r.apply(corruptAlarm(pb.AlarmRequest_DEACTIVATE, 0), corruptAlarm(pb.AlarmRequest_ACTIVATE, 7))
	expect("fenced", mvccwire.ErrCorrupt, confirming...)
	expect("fenced, at a revision that only its successor has", mvccwire.ErrCorrupt,
		request(mvccwire.OpRange, everything(4)))
	expect(
		"fenced",
		nil,
		request(mvccwire.OpRange, everything(3)),
		request(mvccwire.OpRange, &pb.RangeRequest{Key: lock, Serializable: true}),
		txn(&pb.RangeRequest{Key: lock, Serializable: true}),
		linkwire.Inspect(read),
		linkwire.Inspect(ttl),
		linkwire.Inspect(mvccwire.Request(mvccwire.OpLeases, nil)),
		mvccwire.Request(mvccwire.OpLeaseRenew, nil),
	)
	r.apply(corruptAlarm(pb.AlarmRequest_DEACTIVATE, 7))
	expect("after an aborted switch", nil, confirming...)
}

// A replica of version 0.4 applies a keep-alive as if there were no fence, and may be in the
// same group.
func TestARefusedKeepAliveLeavesTheStateOfAnAcknowledgedOne(t *testing.T) {
	refused, acknowledged := withLock(t), withLock(t)
	renew := request(mvccwire.OpLeaseRenew, &pb.LeaseKeepAliveRequest{ID: 1})
	fence := corruptAlarm(pb.AlarmRequest_ACTIVATE, 7)
	refused.apply(fence)
	refused.expect(mvccwire.ErrCorrupt, renew)
	acknowledged.apply(renew, fence)
	if !bytes.Equal(refused.state(), acknowledged.state()) {
		t.Error("the states differ")
	}
}
