package multiraft

import (
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// shelvedSnaps is a referenceStore in memory for the references of a sizedMachine.
type shelvedSnaps struct {
	*memSnaps
	references sync.Map // of memReference, by group
}

type memReference struct {
	at     wire.Snapshot
	source snapshotstream.Source
}

func (s *shelvedSnaps) Refer(g wire.GroupID, at wire.Snapshot, source snapshotstream.Source) {
	s.references.Store(g, memReference{at: at, source: source})
	if source.(*unreadableState).ReplacesFiles() {
		_ = s.Drop(g) // it never fails
	}
}

func (s *shelvedSnaps) Referred(g wire.GroupID) (wire.Snapshot, snapshotstream.Source) {
	stored, _ := s.references.Load(g)
	r, _ := stored.(memReference)
	if file, _, _ := s.Newest(g); file.Index >= r.at.Index {
		return wire.Snapshot{}, nil
	}
	return r.at, r.source
}

// sizedRecorder is a sizedMachine that always tells the same size.
type sizedRecorder struct {
	*recordingMachine
	size       int64
	closeFails *atomic.Bool
}

func (m sizedRecorder) StateSize() int64 { return m.size }

func (m sizedRecorder) Freeze() (Frozen, error) {
	frozen, err := m.recordingMachine.Freeze()
	if m.closeFails.Load() {
		frozen = unclosable{frozen}
	}
	return frozen, err
}

type unclosable struct{ Frozen }

func (unclosable) Close() error { return errors.New("the view cannot be closed") }

// largeState is a size for which startSized's groups make references.
const largeState = 2000

// startSized starts three nodes whose machines say that they have size bytes.
func startSized(t testing.TB, size int64, groups ...wire.GroupID) (_ *cluster, closeFails *atomic.Bool) {
	c, closeFails := newSized(t, size, groups...)
	c.startAll()
	return c, closeFails
}

// newSized is startSized without the start.
func newSized(t testing.TB, size int64, groups ...wire.GroupID) (_ *cluster, closeFails *atomic.Bool) {
	c := withSnapshots(newCluster(t, 3, groups...), 4000)
	c.mayRefer, closeFails = true, new(atomic.Bool)
	c.machines = func(id wire.NodeID, g wire.GroupID) StateMachine {
		return sizedRecorder{recordingMachine: c.nodes[id].machines[g], size: size, closeFails: closeFails}
	}
	withStore := c.config
	c.config = func(cfg *Config) {
		withStore(cfg)
		cfg.Snapshots = &shelvedSnaps{memSnaps: c.nodes[cfg.Self].snaps}
		cfg.MayRefer = func(wire.GroupID) bool { return true }
	}
	return c, closeFails
}

func TestCopyThatDoesNotFitLeavesCompactionGoing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := startSized(t, largeState, 1)
		leader, behind := c.leaveBehind(t, 200)
		leader.snaps.failWith(wire.ErrNoSpace)
		c.net.isolate(behind.id, false)
		waitFor(t, "a failed copy", func() bool { return len(eventsOf[SnapshotFailed](leader.events)) > 0 })

		for range 3 {
			before := leader.firstIndex(1)
			proposeMany(t, leader.engine, 1, 300)
			waitFor(t, "a shorter log", func() bool { return leader.firstIndex(1) > before+100 })
		}

		leader.snaps.failWith(nil)
		waitFor(t, "the follower's snapshot", func() bool { return behind.machines[1].restored() > 0 })
	})
}

func TestNoReferenceIsMadeIfTheViewFailsToClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, closeFails := startSized(t, largeState, 1)
		closeFails.Store(true)
		leader := c.leader(1)
		proposeMany(t, leader.engine, 1, 50)
		waitFor(t, "a failed snapshot", func() bool { return len(eventsOf[SnapshotFailed](leader.events)) > 0 })
		if at, source := leader.engine.newestReference(1); source != nil {
			t.Errorf("there is a reference at %d", at.Index)
		}
	})
}

func TestUnderestimatedStateIsCopiedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := startSized(t, 1, 1)
		leader := c.leader(1)
		for range 3 {
			proposeMany(t, leader.engine, 1, 50)
			waitFor(t, "no copy", func() bool {
				_, has := leader.snaps.get(1)
				return !has
			})
		}
		if copies := leader.snaps.saved(); len(copies) != 1 {
			t.Errorf("copies were written at %v", copies)
		}
	})
}

func TestOnlyTheNextTransfersHaveCopies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		groups := []wire.GroupID{1, 2, 3, 4, 5}
		c, _ := startSized(t, largeState, groups...)
		leader := c.leader(1)
		behind := c.other(leader)
		for _, g := range groups {
			if other := c.leader(g); other != leader {
				must(t, other.engine.TransferLeader(timeoutCtx(10*time.Second), g, leader.id))
			}
		}
		c.net.isolate(behind.id, true)
		for _, g := range groups {
			proposeMany(t, leader.engine, g, 150)
			waitFor(t, "a compacted log", func() bool { return leader.firstIndex(g) > 50 })
		}

		leader.engine.sendSlots.withhold(defaultSnapshotSends)
		c.net.isolate(behind.id, false)
		time.Sleep(15 * time.Second) // of fake time, in which each core asks many times
		if copies := len(leader.snaps.saved()); copies != defaultSnapshotSends {
			t.Errorf("%d copies wait for %d slots", copies, defaultSnapshotSends)
		}

		// The slots come back if the follower goes silent.
		c.net.isolate(behind.id, true)
		waitFor(t, "free copy slots", func() bool { return leader.engine.copySlots.unused() == defaultSnapshotSends })

		c.net.isolate(behind.id, false)
		leader.engine.sendSlots.giveBack(defaultSnapshotSends)
		for _, g := range groups {
			waitFor(t, "the follower's snapshot", func() bool { return behind.machines[g].restored() > 0 })
		}
		if free := leader.engine.copySlots.unused(); free != defaultSnapshotSends {
			t.Errorf("%d copy slots are free in the end", free)
		}
	})
}

func (s *sendSlots) unused() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.free
}

// gatedRecorder is a large sizedMachine whose views wait in Close until gate is closed.
type gatedRecorder struct {
	*recordingMachine
	gate <-chan struct{}
}

func (m gatedRecorder) StateSize() int64 { return largeState }

func (m gatedRecorder) Freeze() (Frozen, error) {
	frozen, err := m.recordingMachine.Freeze()
	return gatedView{Frozen: frozen, gate: m.gate}, err
}

type gatedView struct {
	Frozen
	gate <-chan struct{}
}

func (v gatedView) Close() error {
	<-v.gate
	return nil
}

func TestBlockedCloseOfAViewDelaysOnlyItsOwnReference(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const blocked, removed, healthy = 1, 2, 3
		c, _ := newSized(t, largeState, blocked, removed, healthy)
		gate := make(chan struct{})
		open := sync.OnceFunc(func() { close(gate) })
		defer open()
		usual := c.machines
		c.machines = func(id wire.NodeID, g wire.GroupID) StateMachine {
			if g == healthy {
				return usual(id, g)
			}
			return gatedRecorder{recordingMachine: c.nodes[id].machines[g], gate: gate}
		}
		c.startAll()
		e := c.nodes[1].engine
		hasReference := func(g wire.GroupID) bool {
			_, source := e.newestReference(g)
			return source != nil
		}

		for _, g := range c.groups {
			proposeMany(t, c.leader(g).engine, g, 50)
		}
		waitFor(t, "the healthy group's reference", func() bool { return hasReference(healthy) })
		must(t, e.RemoveGroup(timeoutCtx(time.Second), removed))
		if hasReference(blocked) {
			t.Error("a reference was made before its view was closed")
		}

		open()
		waitFor(t, "the delayed reference", func() bool { return hasReference(blocked) })
		time.Sleep(time.Second) // a late reference would be written by now
		if hasReference(removed) {
			t.Error("a reference of the removed replica is left behind")
		}
	})
}

func TestBlockedCloseOfAViewAddsNoSaver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := withSnapshots(newCluster(t, 3, 1), 4000)
		configure := c.config
		c.config = func(cfg *Config) {
			configure(cfg)
			cfg.MaxApplyWorkers = 4
		}
		c.startAll()
		e := c.leader(1).engine
		gate := make(chan struct{})
		defer close(gate)
		e.closeFrozenBeside(e.lookup(1), gatedView{gate: gate}, func(error) {})

		// These jobs stand for copies that wait for the disk.
		var copies atomic.Int64
		for range 3 {
			e.saver.put(saverJob{
				do: func() {
					copies.Add(1)
					<-gate
				},
				refuse: func() {},
			})
		}
		time.Sleep(time.Second) // every copy that may begin has begun
		if copies.Load() != 1 {
			t.Errorf("%d copies run at once, want 1", copies.Load())
		}
	})
}
