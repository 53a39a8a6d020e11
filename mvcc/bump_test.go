package mvcc_test

import (
	"bytes"
	"errors"
	"io"
	"math"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/state"
	"flotilla/mvcc"
)

// bump copies the state of a keyspace, and raises its revision by n.
func bump(to io.Writer, from io.Reader, n int64) error {
	return state.Copy(to, from, func(h *state.Head) error { return h.Bump(n) })
}

func TestBumpKeepsKeysAndDropsHistory(t *testing.T) {
	old, r := start(t, mvcc.Options{}), start(t, mvcc.Options{})
	old.apply(
		grant(7),
		put("a", 1),
		put("a", 2),
		put("b", 3),
		txn(&pb.PutRequest{Key: []byte("c"), Lease: 7}),
		txn(&pb.DeleteRangeRequest{Key: []byte("b")}),
	)
	var bumped bytes.Buffer
	must(t, bump(&bumped, bytes.NewReader(old.state()), 1000))
	must(t, r.Restore(1, &bumped))
	keys := func(r *replica) *pb.RangeResponse {
		return &pb.RangeResponse{
			Kvs: response(t, r.query(request(mvccwire.OpRange, everything(0))), new(pb.RangeResponse)).Kvs,
		}
	}
	for range 2 { // before and after the sweep
		if s := r.Summary(); s.Revision != 1006 || s.Compacted != 1006 || !proto.Equal(keys(r), keys(old)) {
			t.Fatalf("%+v with %v, want revision 1006 and %v", s, keys(r), keys(old))
		}
		r.tick(tickUntilIdle)
	}

	r.make(1).apply(request(mvccwire.OpLeaseRevoke, &pb.LeaseRevokeRequest{ID: 7}), put("a", 1))
	if left := keys(r).Kvs; len(left) != 1 || left[0].ModRevision != 1008 {
		t.Errorf("after a revocation and a put: %v", left)
	}

	err := bump(io.Discard, bytes.NewReader(old.state()), math.MaxInt64)
	if !errors.Is(err, state.ErrInvalid) {
		t.Errorf("past the last revision: %v", err)
	}
}

func TestBumpEndsTheAlarmThatHistoryHasRaised(t *testing.T) {
	old, r := start(t, mvcc.Options{}), start(t, mvcc.Options{})
	old.apply(mvccwire.SetQuota(3500), put("a", 1000), put("a", 1000), put("a", 1000))
	old.expect(mvccwire.ErrNoSpace, put("a", 1000))
	var bumped bytes.Buffer
	must(t, bump(&bumped, bytes.NewReader(old.state()), 1000))
	must(t, r.Restore(1, &bumped))
	r.make(1).expect(nil, put("a", 1000))
}
