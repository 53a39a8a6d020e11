package mvcc_test

import (
	"bytes"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/state"
	"flotilla/mvcc"
)

func (r *replica) expectAnswer(want error, query []byte) {
	r.t.Helper()
	if _, err := mvccwire.ReadAnswer(r.query(query)); err != want {
		r.t.Errorf("query %.40q: %v, want %v", query, err, want)
	}
}

func TestSealedKeyspaceRefusesAllThatASuccessorWouldLack(t *testing.T) {
	r := start(t, mvcc.Options{})
	r.apply(put("k", 1), grant(5), mvccwire.SetQuota(1<<20))
	answer, err := mvccwire.ReadAnswer(r.apply(mvccwire.Seal(7))[0])
	must(t, err)
	if head, err := state.ReadHead(answer.Message); err != nil || head.Quota != 1<<20 || head.Revision != 2 {
		t.Errorf("the seal answers with %+v: %v", head, err)
	}

	fence := request(mvccwire.OpAlarm, &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: 9, Alarm: pb.AlarmType_CORRUPT})
	renewal := request(mvccwire.OpLeaseRenew, &pb.LeaseKeepAliveRequest{ID: 5})
	for _, command := range [][]byte{put("k", 2), grant(6), renewal, fence, mvccwire.SetQuota(1), mvccwire.Seal(8), mvccwire.Unseal(8)} {
		r.expect(mvccwire.ErrSealed, command)
	}
	read := request(mvccwire.OpRange, everything(0))
	r.expectAnswer(mvccwire.ErrSealed, mvccwire.OfPresent(read))
	r.expectAnswer(mvccwire.ErrSealed, mvccwire.Request(mvccwire.OpMayRenew, renewal[1:]))
	r.expectAnswer(nil, read)

	// Neither a repetition nor the undoing of a retirement ends the seal, and a snapshot has it.
	r.expect(nil, mvccwire.Seal(7))
	r.expect(nil, mvccwire.Retire(false))
	r.expect(nil, mvccwire.DespiteRetirement(put("k", 3)))
	other := start(t, mvcc.Options{})
	must(t, other.Restore(r.index, bytes.NewReader(r.state())))
	other.index = r.index
	other.crash()
	other.open().expect(mvccwire.ErrSealed, put("k", 4))

	r.expect(nil, mvccwire.Unseal(7))
	r.expect(nil, put("k", 4))
	r.expectAnswer(nil, mvccwire.OfPresent(read))
}

func TestRetiredKeyspaceAnswersNoReadOfThePresent(t *testing.T) {
	r := start(t, mvcc.Options{})
	r.apply(put("k", 1), mvccwire.Retire(true))
	for _, query := range [][]byte{
		request(mvccwire.OpRange, everything(0)),
		txn(everything(0)),
		mvccwire.Request(mvccwire.OpLeases, nil),
		mvccwire.Request(mvccwire.OpAuth, mvccwire.UserList.Message(nil)),
	} {
		r.expectAnswer(mvccwire.ErrRetired, mvccwire.OfPresent(query))
		r.expectAnswer(nil, query)
	}
}
