package undo_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"math/rand/v2"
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

func (k keyspace) grant() int64 {
	lease, err := pb.NewLeaseClient(k.conn).LeaseGrant(k.t.Context(), &pb.LeaseGrantRequest{TTL: 600})
	testenv.Must(k.t, err)
	return lease.ID
}

func (k keyspace) leases() (map[int64]bool, error) {
	r, err := pb.NewLeaseClient(k.conn).LeaseLeases(k.t.Context(), &pb.LeaseLeasesRequest{})
	running := map[int64]bool{}
	for _, lease := range r.GetLeases() {
		running[lease.ID] = true
	}
	return running, err
}

// backTo returns a request for the moment at which the keyspace had the pairs saved.
func backTo(saved []mvccwire.KeyValue, keys undo.Selection) undo.Request {
	return undo.Request{Keys: keys, Saved: func(r mvccwire.KeyRange) iter.Seq2[mvccwire.KeyValue, error] {
		return func(yield func(mvccwire.KeyValue, error) bool) {
			for _, p := range saved {
				if r.Contains(p.Key) && !yield(p, nil) {
					return
				}
			}
		}
	}}
}

// planAt compares through live, with the standard limits unless q has others.
func (k keyspace) planAt(live undo.Keyspace, q undo.Request) *undo.Plan {
	q.Limits, q.Leases = cmp.Or(q.Limits, standard), k.leases
	plan, err := undo.Compare(k.t.Context(), live, q)
	testenv.Must(k.t, err)
	k.t.Cleanup(func() { testenv.Must(k.t, plan.Close()) })
	return plan
}

func (k keyspace) plan(q undo.Request) *undo.Plan { return k.planAt(k, q) }

// compare compares saved with the keys that begin with "k/".
func (k keyspace) compare(saved []mvccwire.KeyValue, deleteNewer bool) *undo.Plan {
	q := backTo(saved, undo.Prefixes("k/"))
	q.DeleteNewer = deleteNewer
	return k.plan(q)
}

func (k keyspace) apply(plan *undo.Plan) (undo.Progress, error) {
	return plan.Apply(k.t.Context(), k, func(undo.Progress) {})
}

// expectActions checks a list of differences against "ACTION KEY ACTION KEY...".
func expectActions(t *testing.T, differences iter.Seq2[undo.Difference, error], want string) {
	t.Helper()
	var actions []string
	for d, err := range differences {
		testenv.Must(t, err)
		actions = append(actions, string(d.Action), string(d.Key))
	}
	if got := strings.Join(actions, " "); got != want {
		t.Errorf("got %s\nwant %s", got, want)
	}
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
			expectActions(t, plan.Differences(), "revert k/changed recreate k/deleted skip k/leased-now skip k/leased-then "+newer)

			wantValues := valuesOf(k.pairs(""))
			wantValues["k/changed"], wantValues["k/deleted"] = "old", "old"
			if deleteNewer {
				delete(wantValues, "k/new")
			}
			done, err := k.apply(plan)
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
		announced, err := plan.Transactions()
		testenv.Must(t, err)
		done, err := k.apply(plan)
		if err != nil || done.Transactions != 5 || announced != 5 || !maps.Equal(valuesOf(k.pairs("k/")), valuesOf(saved)) {
			t.Errorf("%d transactions were announced: %+v, %v", announced, done, err)
		}
		if grown := size() - before; grown > plan.Growth || grown < plan.Growth*99/100 {
			t.Errorf("the keyspace has grown by %d bytes, and the estimate was %d", grown, plan.Growth)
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
			q := backTo(saved, undo.Prefixes("k/"))
			q.DeleteNewer, q.Limits = true, undo.Limits{Bytes: 1 << 20, Operations: 4}
			plan := k.plan(q)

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
			_, err := plan.Apply(t.Context(), k, func(undo.Progress) {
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

			_, err = k.apply(k.compare(saved, true))
			if got := valuesOf(k.pairs("k/")); err != nil || !maps.Equal(got, valuesOf(saved)) {
				t.Errorf("seed %d: the repeated undo leaves %v, %v", seed, got, err)
			}
		})
	}
	if conflicts == 0 {
		t.Error("no writer has met the undo")
	}
}

func TestOnlyAnEndedLeaseExcusesASkippedKey(t *testing.T) {
	withKeyspace(t, func(t *testing.T, k keyspace) {
		running, ended := k.grant(), k.grant()
		for key, lease := range map[string]int64{
			"deleted": running, "overwritten": running, "put back": running, "expired": ended, "succeeded": ended, "attached": 0,
			"detached": running, "made permanent": ended,
		} {
			k.put(key, "old", lease)
		}
		saved := k.pairs("")
		_, err := pb.NewLeaseClient(k.conn).LeaseRevoke(t.Context(), &pb.LeaseRevokeRequest{ID: ended})
		testenv.Must(t, err)
		k.delete("deleted")
		k.put("overwritten", "new", running)
		k.put("put back", "old", k.grant())
		k.put("succeeded", "new", running)
		k.put("attached", "old", running)
		k.put("detached", "old", 0)
		k.put("made permanent", "new", 0)

		for key, want := range map[string]int{
			"deleted": 1, "overwritten": 1, "attached": 1, "put back": 0, "expired": 0, "succeeded": 0,
			"detached": 1, "made permanent": 1,
		} {
			plan := k.plan(backTo(saved, undo.Keys(key)))
			if plan.Counts[undo.Skip] != 1 || plan.HeldByLeases != want {
				t.Errorf("%s: %v, and %d are held by leases, want %d", key, plan.Counts, plan.HeldByLeases, want)
			}
		}
	})
}

// A controller recreates some objects as soon as their namespace is back.
func TestMissingOnlyTouchesNoKeyThatExists(t *testing.T) {
	withKeyspace(t, func(t *testing.T, k keyspace) {
		for _, key := range []string{"changed", "deleted", "raced"} {
			k.put(key, "old", 0)
		}
		q := backTo(k.pairs(""), undo.All())
		q.MissingOnly = true
		k.put("changed", "new", 0)
		k.put("newer", "new", 0)
		k.delete("deleted")
		k.delete("raced")

		plan := k.plan(q)
		expectActions(t, plan.Differences(), "keep changed recreate deleted keep newer recreate raced")
		k.put("raced", "new", 0)
		done, err := k.apply(plan)
		expectActions(t, plan.Late(), "keep raced")
		want := map[string]string{"changed": "new", "deleted": "old", "newer": "new", "raced": "new"}
		if got := valuesOf(k.pairs("")); err != nil || done.Keys != 1 || plan.Writes() != 1 || !maps.Equal(got, want) {
			t.Errorf("got %v after %+v, %v", got, done, err)
		}
	})
}
