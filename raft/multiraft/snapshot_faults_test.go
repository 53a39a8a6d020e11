package multiraft

import (
	"errors"
	"io"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/testutil/testenv"
	"flotilla/raft"
	"flotilla/raft/wire"
)

// A follower's Restore takes longer than the leader waits for progress of a transfer. The follower
// then continues from the log and gets no second snapshot, whether or not the leader has a free
// slot for one meanwhile.
func TestLongInstallNeedsNoSecondSnapshot(t *testing.T) {
	for name, usedSlots := range map[string]int{"places free": 0, "all places taken": defaultSnapshotSends} {
		t.Run(name, func(t *testing.T) { synctest.Test(t, func(t *testing.T) { installSlowly(t, usedSlots, true) }) })
		t.Run(name+", and the transfer fails at its end", func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { installSlowly(t, usedSlots, false) })
		})
	}
}

func installSlowly(t *testing.T, usedSlots int, asyncInstall bool) {
	c := withSnapshots(newCluster(t, 3, 1), 4000)
	for _, n := range c.nodes {
		n.courier.asyncInstall = asyncInstall
	}

	c.startAll()
	defer c.killAll()
	_, behind := c.leaveBehind(t, 300)
	behind.machines[1].onRestore = func(wire.Index) error {
		time.Sleep(time.Minute)
		return nil
	}
	c.net.isolate(behind.id, false)
	waitFor(t, "an install", func() bool {
		s, _ := behind.snaps.get(1)
		return s.s.Index > 200
	})
	for _, n := range c.nodes {
		n.engine.sendSlots.withhold(usedSlots)
	}

	var last Result
	for range 60 {
		last = proposeMany(t, c.leader(1).engine, 1, 2)
		time.Sleep(time.Second)
	}

	waitFor(t, "the end of it", func() bool { return behind.machines[1].restored() > 0 })
	for _, n := range c.nodes {
		n.engine.sendSlots.giveBack(usedSlots)
	}

	c.waitApplied(1, last.Index)
	time.Sleep(2 * time.Minute)
	if n := behind.machines[1].restored(); n != 1 {
		t.Errorf("%d states were taken over", n)
	}
	c.wantSameCommands(1)
}

// A caller of MakeSnapshot is answered with a snapshot that came from a peer, if that is
// recent enough.
func TestMakeSnapshotAcceptsAReceivedSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startSnapshotCluster(t)
		leader, behind := c.leaveBehind(t, 300)
		behind.snaps.failWith(errors.New("no disk"))
		_, err := behind.engine.MakeSnapshot(timeoutCtx(time.Minute), 1)
		wantCode(t, err, wire.CodeStorage)
		behind.snaps.failWith(nil)
		made := make(chan error, 1)
		go func() { // nothing is tried for a while after a failure
			_, err := behind.engine.MakeSnapshot(timeoutCtx(time.Hour), 1)
			made <- err
		}()
		// nothing comes behind it
		if _, err := leader.engine.MakeSnapshot(timeoutCtx(time.Minute), 1); err != nil {
			t.Fatal(err)
		}

		c.net.isolate(behind.id, false)
		select {
		case err := <-made:
			testenv.NoError(t, err)
		case <-time.After(10 * time.Minute):
			t.Error("the caller is not answered although a snapshot is here")
		}
	})
}

func (m *memSnaps) failWith(err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.fail = err
}

// customMachine freezes a state whose Close and WriteTo the test supplies.
type customMachine struct {
	recordingMachine
	frozen Frozen
}

func (m *customMachine) Freeze() (Frozen, error) { return m.frozen, nil }

type customFrozen struct {
	write func(io.Writer) (int64, error)
	close func() error
}

func (f customFrozen) WriteTo(w io.Writer) (int64, error) { return f.write(w) }

func (f customFrozen) Close() error { return f.close() }

// If Frozen.Close panics or Freeze returns no state, that replica is quarantined and nothing else
// is affected.
func TestFrozenThatPanics(t *testing.T) {
	for name, frozen := range map[string]Frozen{
		"close": customFrozen{
			write: func(io.Writer) (int64, error) { return 0, nil },
			close: func() error { panic("odd") },
		},
		"none": nil,
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := withSnapshots(newCluster(t, 1, 1), 1<<20)
				custom := &customMachine{frozen: frozen}
				c.machines = func(wire.NodeID, wire.GroupID) StateMachine { return custom }
				c.startAll()
				e := c.leader(1).engine
				mustPropose(t, e, 1, "one")
				_, err := e.MakeSnapshot(timeoutCtx(time.Minute), 1)
				wantCode(t, err, wire.CodeQuarantined)
				st, _ := e.GroupStatus(1)
				wantCode(t, st.Err, wire.CodeQuarantined)
			})
		})
	}
}

// slowSnaps takes a second for each MiB.
type slowSnaps struct{ *memSnaps }

func (s slowSnaps) Save(g wire.GroupID, at wire.Snapshot, write func(io.Writer) error) error {
	return s.memSnaps.Save(g, at, func(w io.Writer) error { return write(slowWriter{w}) })
}

type slowWriter struct{ w io.Writer }

func (w slowWriter) Write(p []byte) (int, error) {
	time.Sleep(time.Duration(len(p)) * time.Second >> 20)
	return w.w.Write(p)
}

// A machine that writes a large state in one call does not delay Kill.
func TestKillWhileALargeStateIsWritten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := withSnapshots(newCluster(t, 1, 1), 1<<20)
		config := c.config
		c.config = func(cfg *Config) {
			config(cfg)
			cfg.Snapshots = slowSnaps{c.nodes[1].snaps}
		}
		custom := &customMachine{
			frozen: customFrozen{close: func() error { return nil }, write: func(w io.Writer) (int64, error) {
				n, err := w.Write(make([]byte, 60<<20))
				return int64(n), err
			}},
		}
		c.machines = func(wire.NodeID, wire.GroupID) StateMachine { return custom }
		c.startAll()
		e := c.leader(1).engine
		mustPropose(t, e, 1, "one")
		e.makeSnapshot(1, true, func(wire.Snapshot, error) {})
		time.Sleep(5 * time.Second)
		began := time.Now()
		c.kill(1)
		if took := time.Since(began); took > time.Second {
			t.Errorf("the engine took %v to stop", took)
		}
	})
}

// Restoring a large state delays neither the stop of the node nor the removal of the replica.
func TestStopOrRemoveWhileALargeStateIsRestored(t *testing.T) {
	for name, end := range map[string]func(n *node) error{
		"node":    func(n *node) error { return n.engine.Close(timeoutCtx(time.Minute)) },
		"replica": func(n *node) error { return n.engine.RemoveGroup(timeoutCtx(time.Minute), 1) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := withSnapshots(newCluster(t, 3, 1), 4000)
				slow := &slowReader{began: make(chan struct{})}
				c.machines = func(id wire.NodeID, _ wire.GroupID) StateMachine {
					if id == 3 {
						return slow
					}
					return &recordingMachine{}
				}
				c.startAll()
				c.net.isolate(3, true)
				leader := c.leaderOf(1, 1, 2)
				proposeMany(t, leader.engine, 1, 200)
				waitFor(t, "a compacted log", func() bool { return leader.firstIndex(1) > 100 })
				c.net.isolate(3, false)
				<-slow.began
				began := time.Now()
				testenv.NoError(t, end(c.nodes[3]))
				if took := time.Since(began); took > 5*time.Second {
					t.Errorf("it took %v", took)
				}
			})
		})
	}
}

// slowReader is a machine that takes a second for each hundred bytes of a state.
type slowReader struct {
	recordingMachine
	began chan struct{}
}

func (m *slowReader) Restore(_ wire.Index, state io.Reader) (err error) {
	close(m.began)
	for chunk := make([]byte, 100); err == nil; time.Sleep(time.Second) {
		_, err = io.ReadFull(state, chunk)
	}
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return nil
	}
	return err
}

// If the core fails when its log is to move to the snapshot, the install does not report success.
func TestInstallFailsIfTheCorePanics(t *testing.T) {
	n := newCluster(t, 1, 1).prepare(1)
	g := n.engine.lookup(1)
	var err error
	g.snaps.installing = &installation{state: wire.Snapshot{Index: 9, Term: 1}, onDone: func(e error) { err = e }}
	g.w.finishInstall(g, g.snaps.installing, nil) // it panics: no install was begun
	wantCode(t, err, wire.CodeQuarantined)
	if reported := eventsOf[SnapshotInstalled](n.events); len(reported) > 0 {
		t.Errorf("reported %+v", reported)
	}
}

// If the core fails as a transfer is to begin, the node gets the transfer's slot back.
func TestFailedStartOfATransferFreesItsSlot(t *testing.T) {
	n := newCluster(t, 1, 1).prepare(1)
	g := n.engine.lookup(1)
	if !n.engine.sendSlots.take(g, raft.SnapshotNeed{Node: 2}, false) {
		t.Fatal("no place")
	}
	g.w.withCore(g, func(*raft.Core) {
		g.core = nil // it panics when it is asked for anything
		g.w.send(g, raft.SnapshotNeed{Node: 2}, wire.Snapshot{Index: 9, Term: 1})
	})
	if st, _ := n.engine.GroupStatus(1); wire.CodeOf(st.Err) != wire.CodeQuarantined {
		t.Fatalf("%+v", st)
	}
	if usedSlots := defaultSnapshotSends - n.engine.sendSlots.free; usedSlots != 0 {
		t.Errorf("%d places are taken by nothing", usedSlots)
	}
}

// A snapshot that was set aside as damaged no longer allows a compaction, because only the log has
// those entries now.
func TestNoCompactionByASnapshotThatIsGone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := withSnapshots(newCluster(t, 1, 1), 8000)
		config := c.config
		c.config = func(cfg *Config) {
			config(cfg)
			cfg.TailBytes = 8000
		}
		c.startAll()
		n := c.nodes[1]
		c.leader(1)
		for len(n.snaps.saved()) < 2 {
			proposeMany(t, n.engine, 1, 1)
		}

		time.Sleep(time.Second)
		saved := n.snaps.saved()
		if n.firstIndex(1) > saved[0]+1 {
			t.Fatalf("the log begins at %d already, the first snapshot is at %d", n.firstIndex(1), saved[0])
		}

		n.snaps.setAside(1)
		n.snaps.failWith(errors.New("no disk"))
		proposeMany(t, n.engine, 1, 300)
		if n.firstIndex(1) > saved[0]+1 {
			t.Errorf("the log begins at %d, the only snapshot is at %d", n.firstIndex(1), saved[0])
		}

		c.kill(1)
		n.snaps.failWith(nil)
		c.start(1)
		if st, _ := n.engine.GroupStatus(1); st.Err != nil {
			t.Errorf("after the next start: %v", st.Err)
		}
	})
}

// setAside takes the newest snapshot of g away, as a reader does that finds it damaged.
func (m *memSnaps) setAside(g wire.GroupID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.stored[g] = slices.Delete(m.mu.stored[g], 0, 1)
}

// A machine that panics in Restore is quarantined, even if the cause is a damaged snapshot that
// ends early.
func TestPanicOnADamagedSnapshotQuarantines(t *testing.T) {
	snaps := newMemSnaps()
	snaps.receive(1, memSnap{s: wire.Snapshot{Index: 9, Term: 1}, state: make([]byte, 100), bad: true})
	e := &Engine{cfg: Config{Snapshots: snaps}, ctx: t.Context()}
	err := e.load(panicky{}, 1, &wire.Snapshot{Index: 9}, func(int) error { return nil })
	if _, ok := errors.AsType[*restoreError](err); !ok {
		t.Errorf("it was taken for what it had been: %v", err)
	}
}

type panicky struct{ Snapshotter }

func (panicky) Restore(_ wire.Index, r io.Reader) error {
	if _, err := io.ReadAll(r); err != nil {
		panic(err)
	}
	return nil
}

// The end of a cancelled transfer says nothing about the transfer that has replaced it.
func TestEndOfACancelledTransferIsNotCreditedToTheNext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := withSnapshots(newCluster(t, 3, 1), 4000)
		for _, n := range c.nodes {
			n.courier.time = time.Hour
		}
		c.startAll()
		leader, behind := c.leaveBehind(t, 200)
		c.net.isolate(behind.id, false)
		waitFor(t, "a transfer", func() bool { return leader.courier.running() == 1 })
		before := leader.courier.count()
		// nothing is heard of a transfer for ten election timeouts each time
		time.Sleep(65 * time.Second)
		if n := leader.courier.count() - before; n > 7 {
			t.Errorf("%d transfers in the time of six", n)
		}
	})
}

// Callers who wait for a snapshot are bounded, also those who have cancelled.
func TestMakeSnapshotIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := withSnapshots(newCluster(t, 1, 1), 1<<20)
		release := make(chan struct{})
		custom := &customMachine{
			frozen: customFrozen{close: func() error { return nil }, write: func(io.Writer) (int64, error) {
				<-release
				return 0, nil
			}},
		}
		c.machines = func(wire.NodeID, wire.GroupID) StateMachine { return custom }
		c.startAll()
		e := c.leader(1).engine
		mustPropose(t, e, 1, "one")
		for range maxSnapshotRequests {
			_, err := e.MakeSnapshot(timeoutCtx(time.Millisecond), 1)
			wantCode(t, err, wire.CodeTimeout)
		}

		_, err := e.MakeSnapshot(timeoutCtx(time.Millisecond), 1)
		wantCode(t, err, wire.CodeOverloaded)
		close(release)
		time.Sleep(time.Second)
		if _, err := e.MakeSnapshot(timeoutCtx(time.Minute), 1); err != nil {
			t.Error(err)
		}
	})
}

// The worker may learn of entries that the machine applied before an install only after that
// install. The applied index and term must not fall then.
func TestLateAppliedNoticeDoesNotUndoAnInstall(t *testing.T) {
	n := newCluster(t, 1, 1).prepare(1)
	g := n.engine.lookup(1)
	g.snaps.applied, g.appliedTerm = 5, 2
	g.w.inbox.applied(appliedNotice{g: g, index: 0, term: 1})
	g.w.turn()
	if g.snaps.applied != 5 || g.appliedTerm != 2 {
		t.Errorf("after %d of term 2 was installed: %d of term %d", 5, g.snaps.applied, g.appliedTerm)
	}
}

// Replicas are created and removed while a large state of another group is written, and no snapshot
// of a removed one reappears.
func TestGroupsComeAndGoWhileALargeStateIsWritten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := withSnapshots(newCluster(t, 1, 1, 2), 1<<20)
		config := c.config
		c.config = func(cfg *Config) {
			config(cfg)
			cfg.Snapshots = slowSnaps{c.nodes[1].snaps}
		}
		machine := func(bytes int) StateMachine {
			return &customMachine{
				frozen: customFrozen{close: func() error { return nil }, write: func(w io.Writer) (int64, error) {
					n, err := w.Write(make([]byte, bytes))
					return int64(n), err
				}},
			}
		}
		c.machines = func(_ wire.NodeID, g wire.GroupID) StateMachine { return machine(int(2-g) * 90 << 20) }
		c.startAll()
		e := c.leader(1).engine
		c.leader(2)
		for g := range wire.GroupID(2) {
			mustPropose(t, e, g+1, "one")
			e.makeSnapshot(g+1, true, func(wire.Snapshot, error) {})
			time.Sleep(time.Second)
		}

		must(t, e.RemoveGroup(timeoutCtx(time.Minute), 2))
		must(t, e.CreateGroup(
			timeoutCtx(time.Minute),
			GroupConfig{ID: 3, Machine: machine(1)},
			wire.Membership{Voters: []wire.NodeID{1}},
		))
		time.Sleep(3 * time.Minute)
		if s, _, ok := c.nodes[1].snaps.Newest(2); ok {
			t.Errorf("the replica that was ended has left the snapshot at %d", s.Index)
		}
		if _, _, ok := c.nodes[1].snaps.Newest(1); !ok {
			t.Error("the large state was not written")
		}
	})
}
