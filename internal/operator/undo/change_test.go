package undo_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"flotilla/internal/format/mvccwire"
	"flotilla/internal/operator/undo"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/backup"
)

// change calls write, and returns a request to take back what it has done.
func (k keyspace) change(write func()) undo.Request {
	changes := map[string]backup.KeyChange{}
	for _, p := range k.pairs("") {
		changes[string(p.Key)] = backup.KeyChange{Key: p.Key, Before: p}
	}
	write()
	for _, p := range k.pairs("") {
		changes[string(p.Key)] = backup.KeyChange{Key: p.Key, Before: changes[string(p.Key)].Before, After: p}
	}
	return undo.Request{Keys: undo.All(), Change: func(yield func(backup.KeyChange, error) bool) {
		for _, key := range slices.Sorted(maps.Keys(changes)) {
			if c := changes[key]; c.Before.ModRevision != c.After.ModRevision && !yield(c, nil) {
				return
			}
		}
	}}
}

func TestAChangeIsTakenBackAroundLaterWrites(t *testing.T) {
	withKeyspace(t, func(t *testing.T, k keyspace) {
		overwritten := []string{"mended", "mended-late", "moved-on", "moved-on-late", "overwritten", "repeated"}
		for _, key := range append(overwritten, "deleted", "other") {
			k.put(key, "good", 0)
		}
		q := k.change(func() {
			for _, key := range append(overwritten, "created") {
				k.put(key, "bad", 0)
			}
			k.delete("deleted")
			k.put("session", "bad", k.grant())
		})
		k.put("mended", "good", 0)
		k.put("moved-on", "later", 0)
		k.put("repeated", "bad", 0)
		k.put("other", "later", 0)

		plan := k.plan(q)
		expectActions(t, plan.Differences(), "delete created recreate deleted revert mended-late conflict moved-on "+
			"revert moved-on-late revert overwritten conflict repeated skip session")
		k.put("mended-late", "good", 0)
		k.put("moved-on-late", "later", 0)
		done, err := k.apply(plan)
		expectActions(t, plan.Late(), "conflict moved-on-late")

		want := map[string]string{
			"deleted": "good", "mended": "good", "mended-late": "good", "overwritten": "good",
			"moved-on": "later", "moved-on-late": "later", "other": "later", "repeated": "bad", "session": "bad",
		}
		if got := valuesOf(k.pairs("")); err != nil || done.Keys != 3 || done.Transactions != 1 || !maps.Equal(got, want) {
			t.Errorf("got %v after %+v, %v", got, done, err)
		}
		if plan.Writes() != 3 || plan.Counts[undo.Conflict] != 3 || plan.HeldByLeases != 1 {
			t.Errorf("the plan ends with %v, and %d held by leases", plan.Counts, plan.HeldByLeases)
		}
	})
}

// meter counts the reads of a comparison. If it refuses, every transaction fails.
type meter struct {
	keyspace
	refuses         bool
	requests, pairs int
}

func (m *meter) Pages(ctx context.Context, keys mvccwire.KeyRange) iter.Seq2[[]*mvccpb.KeyValue, error] {
	return func(yield func([]*mvccpb.KeyValue, error) bool) {
		for page, err := range m.keyspace.Pages(ctx, keys) {
			m.requests, m.pairs = m.requests+1, m.pairs+len(page)
			if !yield(page, err) {
				return
			}
		}
	}
}

func (m *meter) Txn(ctx context.Context, q *pb.TxnRequest) (*pb.TxnResponse, error) {
	if m.refuses {
		return nil, errors.New("too many operations")
	}
	m.requests, m.pairs = m.requests+1, m.pairs+len(q.Success)
	return m.keyspace.Txn(ctx, q)
}

// putEvery writes every step-th of the first n keys.
func (k keyspace) putEvery(step, n int, value string) {
	var puts []*pb.RequestOp
	for i := 0; i < n; i += step {
		put := &pb.PutRequest{Key: fmt.Appendf(nil, "k/%05d", i), Value: []byte(value)}
		puts = append(puts, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
	}
	for batch := range slices.Chunk(puts, standard.Operations) {
		_, err := k.Txn(k.t.Context(), &pb.TxnRequest{Success: batch})
		testenv.Must(k.t, err)
	}
}

func TestAChangeReadsOnlyItsKeysInFewRequests(t *testing.T) {
	withKeyspace(t, func(t *testing.T, k keyspace) {
		k.putEvery(1, 3000, "good")
		q := k.change(func() { k.putEvery(10, 3000, "bad") })
		for refuses, requests := range map[bool]int{false: 3, true: 300} {
			m := &meter{keyspace: k, refuses: refuses}
			if plan := k.planAt(m, q); plan.Counts[undo.Revert] != 300 || m.pairs != 300 || m.requests != requests {
				t.Errorf("%v has taken %d requests for %d pairs", plan.Counts, m.requests, m.pairs)
			}
		}

		// Keys that lie close together are read as a range, in pages of 100.
		m := &meter{keyspace: k, refuses: true}
		plan := k.planAt(m, k.change(func() { k.putEvery(2, 1000, "worse") }))
		if plan.Counts[undo.Revert] != 500 || m.pairs != 999 || m.requests != 10 {
			t.Errorf("%v has taken %d requests for %d pairs", plan.Counts, m.requests, m.pairs)
		}
	})
}

// After a restore from another timeline, one revision may stand for two different writes.
func TestAnotherWriteWithTheSameRevisionIsAConflict(t *testing.T) {
	withKeyspace(t, func(t *testing.T, k keyspace) {
		k.put("k", "live", 0)
		after := mvccwire.KeyValue{Value: []byte("elsewhere"), ModRevision: k.pairs("k")[0].ModRevision}
		plan := k.plan(undo.Request{Keys: undo.All(), Change: func(yield func(backup.KeyChange, error) bool) {
			yield(backup.KeyChange{Key: []byte("k"), After: after}, nil)
		}})
		expectActions(t, plan.Differences(), "conflict k")
	})
}
