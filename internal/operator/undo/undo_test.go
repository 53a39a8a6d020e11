package undo_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"flotilla/internal/format/mvccwire"
	"flotilla/internal/operator/undo"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/etcd/etcdtest"
)

var standard = undo.Limits{Bytes: 3 << 19, Operations: 128}

// keyspace is a simulated keyspace that implements undo.Keyspace.
type keyspace struct {
	t       *testing.T
	cluster *etcdtest.Cluster
	conn    *grpc.ClientConn
}

func withKeyspace(t *testing.T, test func(*testing.T, keyspace)) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{})
		test(t, keyspace{t, c, c.Dial(1, "default")})
	})
}

func (k keyspace) Txn(ctx context.Context, q *pb.TxnRequest) (*pb.TxnResponse, error) {
	return pb.NewKVClient(k.conn).Txn(ctx, q)
}

func (k keyspace) put(key, value string, lease int64) {
	_, err := pb.NewKVClient(k.conn).Put(k.t.Context(), &pb.PutRequest{Key: []byte(key), Value: []byte(value), Lease: lease})
	testenv.Must(k.t, err)
}

func (k keyspace) delete(key string) (existed bool) {
	r, err := pb.NewKVClient(k.conn).DeleteRange(k.t.Context(), &pb.DeleteRangeRequest{Key: []byte(key)})
	testenv.Must(k.t, err)
	return r.Deleted > 0
}

// pairs returns the keys that begin with prefix.
func (k keyspace) pairs(prefix string) (all []mvccwire.KeyValue) {
	for pair, err := range k.cluster.Node(1).Keyspaces.Store().Lookup(k.cluster.Create("default")).Pairs(mvccwire.PrefixRange([]byte(prefix))) {
		testenv.Must(k.t, err)
		all = append(all, pair)
	}
	return all
}

func valuesOf(pairs []mvccwire.KeyValue) map[string]string {
	values := map[string]string{}
	for _, p := range pairs {
		values[string(p.Key)] = string(p.Value)
	}
	return values
}

// compare compares saved with the keys that begin with "k/".
func (k keyspace) compare(saved []mvccwire.KeyValue, deleteNewer bool) *undo.Plan {
	plan, err := undo.Compare(k.t.Context(), k, undo.Request{
		Keys:        mvccwire.PrefixRange([]byte("k/")),
		DeleteNewer: deleteNewer,
		Saved: func(yield func(mvccwire.KeyValue, error) bool) {
			for _, p := range saved {
				if !yield(p, nil) {
					return
				}
			}
		},
	})
	testenv.Must(k.t, err)
	k.t.Cleanup(func() { testenv.Must(k.t, plan.Close()) })
	return plan
}

func (k keyspace) apply(plan *undo.Plan, l undo.Limits) (undo.Progress, error) {
	return plan.Apply(k.t.Context(), k, l, func(undo.Progress) {})
}

func TestUndoWritesOnlyWhatDiffersAndHasNoLease(t *testing.T) {
	for deleteNewer, newer := range map[bool]string{false: "keep k/new keep k/new-leased", true: "delete k/new skip k/new-leased"} {
		withKeyspace(t, func(t *testing.T, k keyspace) {
			lease, err := pb.NewLeaseClient(k.conn).LeaseGrant(t.Context(), &pb.LeaseGrantRequest{TTL: 600})
			testenv.Must(t, err)
			for _, key := range []string{"k/changed", "k/deleted", "k/leased-now", "k/rewritten", "k/same", "outside"} {
				k.put(key, "old", 0)
			}
			k.put("k/leased-then", "old", lease.ID)
			k.put("k/session", "old", lease.ID)
			saved := k.pairs("k/")

			k.put("k/changed", "new", 0)
			k.delete("k/deleted")
			k.put("k/leased-now", "new", lease.ID)
			k.delete("k/leased-then")
			k.put("k/new", "new", 0)
			k.put("k/new-leased", "new", lease.ID)
			k.put("k/rewritten", "old", 0)
			k.put("outside", "new", 0)

			plan := k.compare(saved, deleteNewer)
			var actions []string
			for d, err := range plan.Differences() {
				testenv.Must(t, err)
				actions = append(actions, string(d.Action), string(d.Key))
			}
			want := "revert k/changed recreate k/deleted skip k/leased-now skip k/leased-then " + newer
			if got := strings.Join(actions, " "); got != want {
				t.Errorf("got %s\nwant %s", got, want)
			}

			wantValues := valuesOf(k.pairs(""))
			wantValues["k/changed"], wantValues["k/deleted"] = "old", "old"
			if deleteNewer {
				delete(wantValues, "k/new")
			}
			done, err := k.apply(plan, standard)
			if got := valuesOf(k.pairs("")); err != nil || done.Transactions != 1 || !maps.Equal(got, wantValues) {
				t.Errorf("got %v after %+v, %v", got, done, err)
			}
			if again := k.compare(saved, deleteNewer); again.Writes() != 0 {
				t.Errorf("a second undo has %v", again.Counts)
			}
		})
	}
}

func TestUndoStaysWithinTheLimitsAndItsEstimate(t *testing.T) {
	withKeyspace(t, func(t *testing.T, k keyspace) {
		for i := range 300 {
			k.put(fmt.Sprintf("k/small/%03d", i), "v", 0)
		}
		for i := range 5 {
			k.put(fmt.Sprint("k/vast/", i), strings.Repeat("v", 700<<10), 0)
		}
		saved := k.pairs("k/")
		for _, p := range saved {
			k.delete(string(p.Key))
		}

		size := func() int64 { return k.cluster.Node(1).Keyspaces.Figures()[0].SizeBytes }
		before, plan := size(), k.compare(saved, false)
		announced, err := plan.Transactions(standard)
		testenv.Must(t, err)
		done, err := k.apply(plan, standard)
		if err != nil || done.Transactions != 5 || announced != 5 || !maps.Equal(valuesOf(k.pairs("k/")), valuesOf(saved)) {
			t.Errorf("%d transactions were announced: %+v, %v", announced, done, err)
		}
		if grown := size() - before; grown > plan.Growth || grown < plan.Growth*99/100 {
			t.Errorf("the keyspace has grown by %d bytes, and the estimate was %d", grown, plan.Growth)
		}
	})
}

func TestEachObjectOfKubernetesGetsItsOwnRevision(t *testing.T) {
	withKeyspace(t, func(t *testing.T, k keyspace) {
		keys := []string{"/a", "/b", "/registry/pods/x", "/registry/pods/y", "/y", "/z"}
		for _, key := range keys {
			k.put(key, "v", 0)
		}
		plan, err := undo.Compare(t.Context(), k, undo.Request{
			Keys:  mvccwire.PrefixRange([]byte("/")),
			Saved: func(func(mvccwire.KeyValue, error) bool) {}, DeleteNewer: true,
		})
		testenv.Must(t, err)
		defer plan.Close()
		var written []int
		_, err = plan.Apply(t.Context(), k, standard, func(p undo.Progress) { written = append(written, p.Keys) })
		if want := []int{2, 3, 4, 6}; err != nil || !slices.Equal(written, want) {
			t.Errorf("the transactions end after %v keys, want %v: %v", written, want, err)
		}
	})
}

func TestUndoLosesNoWriteThatFollowsTheComparison(t *testing.T) {
	const keys, writers = 60, 4
	conflicts := 0
	for seed := range uint64(6) {
		withKeyspace(t, func(t *testing.T, k keyspace) {
			random := rand.New(rand.NewPCG(seed, 117))
			name := func(i int) string { return fmt.Sprintf("k/%02d", i) }
			scramble := func(value string) {
				for i := range keys {
					if random.IntN(3) == 0 {
						k.delete(name(i))
					} else {
						k.put(name(i), value, 0)
					}
				}
			}
			scramble("old")
			saved := k.pairs("k/")
			scramble("wrong")
			plan := k.compare(saved, true)

			// Each writer changes a key of its own, at some time while the undo runs.
			var written sync.Map
			var running sync.WaitGroup
			for _, i := range random.Perm(keys)[:writers] {
				delay, deletes := time.Duration(random.IntN(20))*time.Millisecond, random.IntN(3) == 0
				running.Go(func() {
					time.Sleep(delay)
					if !deletes {
						k.put(name(i), "later", 0)
						written.Store(name(i), "later")
					} else if k.delete(name(i)) {
						written.Store(name(i), "")
					}
				})
			}
			_, err := plan.Apply(t.Context(), k, undo.Limits{Bytes: 1 << 20, Operations: 4}, func(undo.Progress) {
				time.Sleep(2 * time.Millisecond)
			})
			running.Wait()

			if conflict, ok := errors.AsType[*undo.ConflictError](err); ok {
				conflicts++
				if _, found := written.Load(string(conflict.Key)); !found {
					t.Errorf("seed %d: nobody has changed that key: %v", seed, err)
				}
			} else {
				testenv.Must(t, err)
			}
			values := valuesOf(k.pairs("k/"))
			for key, want := range written.Range {
				if got := values[key.(string)]; got != want {
					t.Errorf("seed %d: %s has %q in place of the later %q", seed, key, got, want)
				}
			}

			_, err = k.apply(k.compare(saved, true), standard)
			if got := valuesOf(k.pairs("k/")); err != nil || !maps.Equal(got, valuesOf(saved)) {
				t.Errorf("seed %d: the repeated undo leaves %v, %v", seed, got, err)
			}
		})
	}
	if conflicts == 0 {
		t.Error("no writer has met the undo")
	}
}
