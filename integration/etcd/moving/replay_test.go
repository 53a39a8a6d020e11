package moving

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// TestRandomRevisions follows each kind of source through random revisions and faults at both ends,
// and then switches. A new copy would hide a wrong replay, so only the compaction that overtakes
// may cause one. Its revisions are not counted.
func TestRandomRevisions(t *testing.T) {
	forKinds(t, kinds, func(t *testing.T, k kind) {
		r := newReplay(t, k)
		r.writeAround(100, func() { r.follow() })
		if *full || k == etcd34 {
			r.overtake()
		}

		r.checked = r.awaitRevision()
		first, group, faults := r.checked, r.group(), r.faults()
		for i, fault := range faults {
			r.changeUsers(i)
			r.writeAround(size[int64](300, 100_000)/int64(len(faults)), func() {
				// only flotilla sends a large revision in fragments
				if *full || k == otherFlotilla {
					r.writeLarge(largeShapes[(i+int(*seed))%len(largeShapes)])
				}
				fault.inject()
			})
			r.checkAndCompact()
			if now := r.group(); now != group {
				t.Fatalf("%s: the keyspace was copied again, from group %d to %d", fault.name, group, now)
			}
			t.Logf("%s: equal up to revision %d", fault.name, r.checked)
		}

		r.switchAndCheck(len(faults) - 1)
		for _, s := range commonShapes {
			if r.written[s.name] == 0 {
				t.Errorf("the source never took the shape %q", s.name)
			}
		}
		t.Logf("seed %d: %d revisions replayed, of the shapes %v", *seed, r.checked-first, r.written)
	})
}

// forKinds runs a trial for each kind of source, in parallel.
func forKinds(t *testing.T, kinds []kind, trial func(*testing.T, kind)) {
	t.Parallel()
	for _, k := range kinds {
		t.Run(k.name, func(t *testing.T) {
			t.Parallel()
			trial(t, k)
		})
	}
}

// A replay is a migration whose source has Auth on and random writers.
type replay struct {
	*migration
	own     *randomWriter // of the test's goroutine
	shapers []*randomWriter
	checked int64 // the events up to this revision have been compared

	mu      sync.Mutex
	written map[string]int // how often each shape was acknowledged
}

func newReplay(t *testing.T, k kind) *replay {
	s := setup{source: k, sourceNodes: size(1, 3), nodes: size(1, 3), defaultTimings: *full}
	r := &replay{migration: newMigration(t, s), written: map[string]int{}}
	r.source.enableAuth()
	for i := range size[uint64](3, 33) {
		r.shapers = append(r.shapers, &randomWriter{random: rand.New(rand.NewPCG(*seed, i))})
	}
	r.own, r.shapers = r.shapers[0], r.shapers[1:]
	return r
}

type replayFault struct {
	name   string
	inject func()
}

func (r *replay) faults() []replayFault {
	both := replayFault{"all nodes of both sides restart", func() {
		r.target.restart(r.target.Members...)
		r.source.restart(r.source.Members...)
	}}
	if !*full {
		return []replayFault{both}
	}

	depose := func(s *site, stop, revive func(*rig.Member)) func() {
		return func() {
			old := s.leader()
			stop(old)
			s.leader()
			r.awaitRevision()
			revive(old)
		}
	}
	return []replayFault{
		{"the target's leader is killed", depose(r.target, r.target.kill, func(m *rig.Member) { r.target.start(m) })},
		{"the source's leader is killed", depose(r.source, r.source.kill, func(m *rig.Member) { r.source.start(m) })},
		{"the target's leader is paused", depose(r.target, r.target.pause, r.target.resume)},
		{"the source's leader is paused", depose(r.source, r.source.pause, r.source.resume)},
		{"all nodes of the target restart", func() { r.target.restart(r.target.Members...) }},
		{"all members of the source restart", func() { r.source.restart(r.source.Members...) }},
		{"the members of the source restart in turn", func() {
			for _, m := range r.source.Members {
				r.source.kill(m)
				r.awaitRevision()
				r.source.start(m)
			}
		}},
		both,
	}
}

// writeAround calls event while the random writers write, and returns when they have made at least
// the given number of revisions.
func (r *replay) writeAround(revisions int64, event func()) {
	goal := r.source.revision() + revisions
	r.writeDuring(func() {
		event()
		// etcd's client cannot always log in again at an etcd 3.4 that has restarted
		_ = r.own.client.Close()
	})
	r.writeDuring(func() {
		r.within(commandTimeout, "the writers", func(ctx context.Context) error {
			got, err := r.own.client.Get(ctx, "any")
			if err == nil && got.Header.Revision < goal {
				err = fmt.Errorf("the source has revision %d of %d", got.Header.Revision, goal)
			}
			return err
		})
	})
}

// writeDuring gives the random writers a new client. Each writes every common shape once, and then
// random ones until wait has returned.
func (r *replay) writeDuring(wait func()) {
	r.own.client = r.source.client()
	ctx, cancel := context.WithTimeout(r.t.Context(), commandTimeout)
	defer cancel()
	var writing sync.WaitGroup
	// a request in flight is not cancelled, or it could take effect after the return
	going, stop := context.WithCancel(ctx)
	defer stop()

	for _, s := range r.shapers {
		s.client = r.own.client
		writing.Go(func() {
			for _, each := range commonShapes {
				// requests fail during a fault, and either outcome must be replayed
				_ = r.write(ctx, s, each)
			}
			for testbed.Sleep(going, size(10*time.Millisecond, 0)) {
				if r.write(ctx, s, s.draw()) != nil {
					testbed.Sleep(going, 50*time.Millisecond)
				}
			}
		})
	}
	wait()
	stop()
	writing.Wait()
}

func (r *replay) write(ctx context.Context, by *randomWriter, s shape) error {
	if err := s.write(by, ctx); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.written[s.name]++
	return nil
}

func (r *replay) writeLarge(s shape) {
	r.within(commandTimeout, s.name, func(ctx context.Context) error { return r.write(ctx, r.own, s) })
}

// group changes when the keyspace is copied again.
func (w *migration) group() uint64 {
	var shown struct{ Group uint64 }
	w.target.admin("keyspace", "show", w.target.keyspace).decode(w.t, &shown)
	return shown.Group
}

func (s *site) compact(revision int64) {
	s.retry("a compaction", func(ctx context.Context, c *clientv3.Client) error {
		_, err := c.Compact(ctx, revision, clientv3.WithCompactPhysical())
		if !errors.Is(err, rpctypes.ErrCompacted) {
			return err
		}
		return nil
	})
}

// overtake compacts revisions that the target has missed. The last of them has a delete, which etcd
// 3.4 then hides from watches.
func (r *replay) overtake() {
	r.source.put("overtaken", "")
	r.awaitRevision()
	before := r.group()
	for _, m := range r.target.Members {
		r.target.kill(m)
	}
	if *full {
		r.writeAround(1000, func() {})
	}
	must(r.t, r.own.commit(r.boundedContext(), clientv3.OpDelete("overtaken"), clientv3.OpPut("overtaking", "")))
	r.source.compact(r.source.revision())
	r.writeAround(100, func() { r.target.start(r.target.Members...) })
	r.requireSame("keys", keysAt(r.awaitRevision()))
	if r.group() == before {
		r.t.Fatal("the compaction has caused no new copy")
	}
}

// changeUsers adds the user of a round, changes the password of the one before, and deletes the one
// before that.
func (r *replay) changeUsers(round int) {
	ctx, c := r.boundedContext(), r.source.client()
	must(r.t, rig.AddUser(ctx, c, roundUser(round), "first", "k/", clientv3.PermissionType(round%3)))
	if round >= 1 {
		_, err := c.UserChangePassword(ctx, roundUser(round-1), "second")
		must(r.t, err)
	}
	if round >= 2 {
		_, err := c.UserDelete(ctx, roundUser(round-2))
		must(r.t, err)
	}
}

func roundUser(round int) string { return fmt.Sprint("user-", round) }

// checkAndCompact compares the revisions since its last call, and then compacts the source at one
// of them.
func (r *replay) checkAndCompact() {
	last := r.awaitRevision()
	r.requireSame("events", eventsOf(r.checked+1, last))
	r.requireSame("hashes", hashAt(last))
	r.source.compact(r.checked + 1 + r.own.random.Int64N(last-r.checked-1))
	r.checked = last
}

// awaitShortLeases waits until the source has only leases that outlast the test. Any other could
// expire between two lists that are compared.
func (r *replay) awaitShortLeases() {
	client := r.source.client()
	r.within(rig.Timeout, "the end of the short leases", func(ctx context.Context) error {
		all, err := client.Leases(ctx)
		if err != nil {
			return err
		}
		for _, lease := range all.Leases {
			left, err := client.TimeToLive(ctx, lease.ID)
			if err != nil || left.GrantedTTL < longTTL {
				return errors.Join(fmt.Errorf("lease %x is left", lease.ID), err)
			}
		}
		return nil
	})
}

// switchAndCheck changes a password at the last moment. With etcd 3.4, nothing but a snapshot shows
// that change.
func (r *replay) switchAndCheck(lastRound int) {
	r.awaitShortLeases()
	r.requireEqual()
	r.target.admin("keyspace", "compare", name, "--hash")
	user := roundUser(lastRound)
	_, err := r.source.client().UserChangePassword(r.boundedContext(), user, "last")
	must(r.t, err)
	leases := r.source.list(listLeases) // a fenced keyspace tells no client about its leases
	result := r.switchOver()
	if final := r.source.fencedRevision(); result.Final != final {
		r.t.Errorf("the switch names the final revision %d, and the source has %d", result.Final, final)
	}

	r.requireSame("hashes", hashAt(result.Final))
	must(r.t, firstDifference(r.target.list(listLeases), leases))
	client := r.target.client()
	for password, want := range map[string]error{"first": rpctypes.ErrAuthFailed, "last": nil} {
		if _, err := client.Authenticate(r.boundedContext(), user, password); !errors.Is(err, want) {
			r.t.Errorf("the login with the password %q: %v, want %v", password, err, want)
		}
	}
	if got := r.target.put("after", "the switch"); got != result.Final+1 {
		r.t.Errorf("the first write has revision %d, want %d", got, result.Final+1)
	}
}
