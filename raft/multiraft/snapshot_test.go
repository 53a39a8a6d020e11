package multiraft

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// All replicas make their snapshots at the same indexes, and drop the log up to there except for
// its tail.
func TestSnapshotsAreMadeAndLogsCompacted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startSnapshotCluster(t)
		last := proposeMany(t, c.leader(1).engine, 1, 200)
		for _, n := range c.nodes {
			w, _ := n.engine.Watch(1)
			must(t, w.Wait(timeoutCtx(time.Minute), last.Index))
			waitFor(t, "five snapshots at each node", func() bool { return len(n.snaps.saved()) >= 5 })
			waitFor(t, "a log that was compacted", func() bool { return n.firstIndex(1) > 100 })
			synctest.Wait() // no further snapshot and compaction between the two readings
			if s, _, _ := n.snaps.Newest(1); n.firstIndex(1) > s.Index+1 {
				t.Errorf("node %d: the log begins at %d, after its newest snapshot at %d",
					n.id, n.firstIndex(1), s.Index)
			}
		}

		if a, b := c.nodes[1].snaps.saved(), c.nodes[2].snaps.saved(); !slices.Equal(a[:5], b[:5]) {
			t.Errorf("nodes 1 and 2 made snapshots at different indexes: %v and %v", a, b)
		}
		for id := range c.nodes { // each comes back from its snapshot and what is left of the log
			c.kill(id)
			c.start(id)
			c.leader(1)
			if n := c.nodes[id].machines[1]; n.restored() != 1 {
				t.Errorf("node %d restored its machine %d times", id, n.restored())
			}
		}
		last = proposeMany(t, c.leader(1).engine, 1, 1)
		c.waitApplied(1, last.Index)
		c.wantSameCommands(1)
	})
}

// Under load, a follower that is behind the start of the leader's log is sent one snapshot. Its
// applied index jumps once the data is restored, and it continues from the log.
func TestSnapshotToALaggingFollower(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, leader, behind := newLagging(t)
		last := proposeMany(t, leader.engine, 1, 100)
		w, _ := behind.engine.Watch(1)
		jumped := make(chan int, 1)
		far := last.Index - 50
		go func() {
			_ = w.Wait(timeoutCtx(time.Minute), far)
			jumped <- len(behind.machines[1].commands())
		}()
		c.net.isolate(behind.id, false)
		for c.leaderNow(1) == nil {
			time.Sleep(20 * time.Millisecond)
		}

		last = proposeMany(t, c.leader(1).engine, 1, 100)
		c.waitApplied(1, last.Index)
		if seen := <-jumped; seen < int(last.Index)-200 {
			t.Errorf("a watcher was woken when the machine held %d commands", seen)
		}

		n := len(eventsOf[SnapshotInstalled](behind.events))
		if n != 1 || behind.machines[1].restored() != 1 {
			t.Errorf("%d snapshots were installed, %d restored", n, behind.machines[1].restored())
		}

		sends := 0
		for _, n := range c.nodes {
			sends += n.courier.count()
		}
		if sends != 1 {
			t.Errorf("%d transfers for one follower", sends)
		}
		c.wantSameCommands(1)
	})
}

// A learner that was added after the log was compacted gets a snapshot and is promoted.
func TestSnapshotToANewLearner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startSnapshotCluster(t)
		victim := c.other(c.leader(1))
		mustChange(t, c.leader(1), wire.OneChange(wire.ChangeRemove, victim.id))
		must(t, victim.engine.RemoveGroup(timeoutCtx(time.Minute), 1))
		last := proposeMany(t, c.leaderOf(1, c.others(victim.id)...).engine, 1, 200)
		leader := c.leaderOf(1, c.others(victim.id)...)
		waitFor(t, "a compacted log", func() bool { return leader.firstIndex(1) > 100 })
		mustChange(t, leader, wire.OneChange(wire.ChangeAddLearner, victim.id))
		s, _ := leader.engine.GroupStatus(1)
		victim.machines[1] = &recordingMachine{}
		cfg := GroupConfig{ID: 1, Machine: victim.machines[1], Since: s.Members.Index}
		must(t, victim.engine.CreateGroup(timeoutCtx(time.Minute), cfg, wire.Membership{
			Voters: []wire.NodeID{1, 2, 3},
		}))
		waitFor(t, "the learner is a voter", func() bool {
			s, _ := victim.engine.GroupStatus(1)
			return slices.Contains(s.Voters, victim.id) && s.Applied >= last.Index
		})
		c.waitApplied(1, proposeMany(t, c.leader(1).engine, 1, 1).Index)
		c.wantSameCommands(1)
	})
}

// A receiver that dies between the arrival of a snapshot and its install has the new state after
// its start, whole.
func TestInstallIsFinishedAtTheStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _, behind := newLagging(t)
		c.killOnArrival(behind)
		had := behind.snaps
		s, _, _ := had.Newest(1)
		if _, last := behind.log.Bounds(1); last >= s.Index {
			t.Fatalf("the log ends at %d, it should not have got to %d", last, s.Index)
		}
		c.start(behind.id)
		st, _ := behind.engine.GroupStatus(1)
		if st.Err != nil || st.Applied < s.Index || behind.machines[1].restored() != 1 ||
			behind.firstIndex(1) != s.Index+1 {
			t.Fatalf("after the start: %+v, log from %d, %d restored",
				st, behind.firstIndex(1), behind.machines[1].restored())
		}
		c.waitApplied(1, proposeMany(t, c.leader(1).engine, 1, 1).Index)
		c.wantSameCommands(1)
	})
}

// killOnArrival has a follower get a snapshot, and dies with it before it is installed.
func (c *cluster) killOnArrival(behind *node) {
	died := make(chan struct{})
	for _, n := range c.nodes {
		n.courier.mu.arrived = func(id wire.NodeID) bool {
			select {
			case <-died:
				return true
			default:
			}
			c.kill(id)
			close(died)
			return false
		}
	}
	c.net.isolate(behind.id, false)
	<-died
}

// If a start has no space to finish an install, the replica starts from its earlier state, and the
// snapshot is offered again.
func TestStartWithoutSpaceForASnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _, behind := newLagging(t)
		c.killOnArrival(behind)
		tries := 0
		full := &recordingMachine{onRestore: func(wire.Index) error {
			tries++
			if tries == 1 {
				return wire.ErrNoSpace
			}
			return nil
		}}
		c.machines = func(wire.NodeID, wire.GroupID) StateMachine { return full }
		c.start(behind.id)
		behind.machines[1] = full
		if st, _ := behind.engine.GroupStatus(1); st.Err != nil || tries != 1 {
			t.Fatalf("after the start: %+v, tried %d times", st, tries)
		}
		c.waitApplied(1, proposeMany(t, c.leader(1).engine, 1, 1).Index)
		c.wantSameCommands(1)
	})
}

// If the newest snapshot is damaged, the one before it serves as long as the log reaches back to
// it. Without a usable one, the replica is out of service and does not start from a wrong state.
func TestDamagedSnapshotAtTheStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := withSnapshots(newCluster(t, 3, 1), 4000)
		config := c.config
		c.config = func(cfg *Config) {
			config(cfg)
			cfg.TailBytes = 16000
		} // back to the one before
		c.startAll()
		last := proposeMany(t, c.leader(1).engine, 1, 200)
		c.waitApplied(1, last.Index)
		waitFor(t, "a compacted log", func() bool {
			return c.nodes[2].firstIndex(1) > 50 && len(c.nodes[2].snaps.saved()) >= 5
		})
		time.Sleep(time.Second)
		c.kill(2)
		c.nodes[2].snaps.corrupt(1)
		c.start(2)
		if st, _ := c.nodes[2].engine.GroupStatus(1); st.Err != nil {
			t.Fatalf("with one snapshot left: %v", st.Err)
		}

		reported := eventsOf[SnapshotDamaged](c.nodes[2].events)
		if len(reported) != 1 || reported[0].Group != 1 || !errors.Is(reported[0].Err, snapshotstream.ErrCorrupt) {
			t.Errorf("reported damage: %+v", reported)
		}

		c.waitApplied(1, proposeMany(t, c.leader(1).engine, 1, 1).Index)
		c.wantSameCommands(1)

		c.kill(3)
		c.nodes[3].snaps.corruptAll(1)
		c.start(3)
		if st, _ := c.nodes[3].engine.GroupStatus(1); wire.CodeOf(st.Err) != wire.CodeQuarantined {
			t.Fatalf("without a snapshot: %+v", st)
		} else if !errors.Is(st.Err, snapshotstream.ErrCorrupt) {
			t.Errorf("out of service, with no word of the damage: %v", st.Err)
		}
	})
}

// A machine on disk knows only the index of its last command, so the log is kept from the last
// command before a snapshot. Otherwise each start would have to restore a state that the machine
// has already, and would fail on a disk without space for that.
func TestLogStaysFromTheLastCommand(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := withSnapshots(newCluster(t, 1, 1), 4000)
		c.startAll()
		n := c.leader(1)
		last := proposeMany(t, n.engine, 1, 100).Index
		var end wire.Index
		for range 100 { // more than a tail of entries without commands
			at, err := n.engine.Barrier(t.Context(), 1)
			must(t, err)
			end = at
		}

		s, err := n.engine.MakeSnapshot(t.Context(), 1)
		if err != nil || s.Index < end {
			t.Fatalf("a snapshot at %d after %d: %v", s.Index, end, err)
		}

		time.Sleep(time.Second) // lets all nodes become idle
		if first := n.firstIndex(1); first > last+1 || first == 1 {
			t.Errorf("the log begins at %d, the machine was given %d last", first, last)
		}

		proposeMany(t, n.engine, 1, 1)
		_, err = n.engine.MakeSnapshot(t.Context(), 1)
		must(t, err)
		waitFor(t, "a log that begins behind it", func() bool { return n.firstIndex(1) > last+1 })
	})
}

// If the store cannot set a damaged snapshot aside, it returns the same one again and again. The
// start must not try it for ever.
func TestStartEndsIfADamagedSnapshotCannotBeSetAside(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startSnapshotCluster(t)
		proposeMany(t, c.leader(1).engine, 1, 200)
		waitFor(t, "a compacted log", func() bool { return c.nodes[2].firstIndex(1) > 50 })
		c.kill(2)
		c.nodes[2].snaps.corruptAll(1)
		c.nodes[2].snaps.keepDamaged()
		c.start(2)
		st, _ := c.nodes[2].engine.GroupStatus(1)
		if wire.CodeOf(st.Err) != wire.CodeQuarantined || !errors.Is(st.Err, snapshotstream.ErrCorrupt) {
			t.Fatalf("after the start: %+v", st)
		}
	})
}

// A machine that fails to restore an intact snapshot is quarantined. One that lacks the space keeps
// its state and is offered the snapshot again.
func TestMachineThatDoesNotRestore(t *testing.T) {
	for name, broken := range map[string]error{"broken": errors.New("cannot"), "no space": wire.ErrNoSpace} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, _, behind := newLagging(t)
				tries := 0
				behind.machines[1].onRestore = func(wire.Index) error {
					tries++
					if tries <= 2 {
						return broken
					}
					return nil
				}
				c.net.isolate(behind.id, false)
				if !errors.Is(broken, wire.ErrNoSpace) {
					waitFor(t, "quarantine", func() bool {
						s, _ := behind.engine.GroupStatus(1)
						return s.Err != nil
					})
					if tries != 1 {
						t.Errorf("tried %d times", tries)
					}
					return
				}
				waitFor(t, "an install", func() bool { return behind.machines[1].restored() == 1 })
				c.waitApplied(1, proposeMany(t, c.leader(1).engine, 1, 1).Index)
				c.wantSameCommands(1)
			})
		})
	}
}

// A snapshot that is damaged here, or has come damaged twice, is not sent again: another one
// is made.
func TestAnotherSnapshotForOneThatIsDamaged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, leader, behind := newLagging(t)
		before := len(leader.snaps.saved())
		for _, n := range c.nodes {
			n.courier.failWith(&snapshotstream.RefusedError{Reason: snapshotstream.ReasonQuarantined})
		}
		c.net.isolate(behind.id, false)
		waitFor(t, "another snapshot", func() bool { return len(c.leader(1).snaps.saved()) > before })
		for _, n := range c.nodes {
			n.courier.failWith(nil)
		}
		c.waitApplied(1, proposeMany(t, c.leader(1).engine, 1, 1).Index)
		c.wantSameCommands(1)
	})
}

// A new snapshot of an idle group needs an empty entry. While the group cannot commit without the
// follower that refuses the snapshots, the retries must not make its log grow.
func TestNothingIsProposedForAnotherSnapshotWhileNothingCommits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, leader, behind := newLagging(t)
		for _, n := range c.nodes {
			n.courier.failWith(&snapshotstream.RefusedError{Reason: snapshotstream.ReasonQuarantined})
		}
		c.net.isolate(6-leader.id-behind.id, true)
		c.net.isolate(behind.id, false)
		_, last := leader.log.Bounds(1)
		time.Sleep(time.Minute)
		if _, now := leader.log.Bounds(1); c.leaderNow(1) == leader && now > last+2 {
			t.Errorf("the log has grown from %d to %d, after %d transfers", last, now, leader.courier.count())
		}
	})
}

// Snapshot transfers are cancelled when the leadership is lost, the group is removed or the engine
// stops, and leave nothing behind.
func TestSnapshotTransfersAreCancelled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := withSnapshots(newCluster(t, 3, 1), 4000)
		for _, n := range c.nodes {
			n.courier.time = time.Hour
		}

		c.startAll()
		leader, behind := c.leaveBehind(t, 200)
		c.net.isolate(behind.id, false)
		waitFor(t, "a transfer", func() bool { return leader.courier.running() == 1 || c.leaderNow(1) != leader })
		if c.leaderNow(1) == leader {
			third := c.nodes[6-leader.id-behind.id]
			must(t, leader.engine.TransferLeader(timeoutCtx(time.Minute), 1, third.id))
			waitFor(t, "the end of the transfer of who leads no more", func() bool {
				return leader.courier.running() == 0
			})
		}

		now := c.leader(1)
		waitFor(t, "a transfer of the new leader", func() bool { return now.courier.running() == 1 })
		c.kill(now.id)
		waitFor(t, "the end of the transfer of who is stopped", func() bool { return now.courier.running() == 0 })
	})
}

// MakeSnapshot returns a snapshot with all that was applied before the call. If nothing is new, it
// makes no second one.
func TestMakeSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := withSnapshots(newCluster(t, 1, 1), 1<<20)
		c.startAll()
		last := proposeMany(t, c.leader(1).engine, 1, 3)
		e := c.nodes[1].engine
		for range 2 {
			s, err := e.MakeSnapshot(timeoutCtx(time.Minute), 1)
			if err != nil || s.Index < last.Index || len(s.Membership.Voters) != 1 {
				t.Fatalf("%+v, %v", s, err)
			}
		}

		if n := len(c.nodes[1].snaps.saved()); n != 1 {
			t.Errorf("%d snapshots of one state", n)
		}
		c.nodes[1].snaps.mu.fail = errors.New("no disk")
		proposeMany(t, e, 1, 1)
		_, err := e.MakeSnapshot(timeoutCtx(time.Minute), 1)
		wantCode(t, err, wire.CodeStorage)
		_, err = e.MakeSnapshot(timeoutCtx(time.Minute), 9)
		wantCode(t, err, wire.CodeUnknownGroup)
	})
}

// logSizes never overestimates how many bytes of log follow an index.
func TestLogMarks(t *testing.T) {
	var m logSizes
	m.start(0, 0, 0)
	for i := wire.Index(1); i <= 100; i++ {
		m.add(i, 10, 50)
	}
	for bytes, want := range map[int64]wire.Index{0: 100, 1: 95, 50: 95, 51: 90, 1000: 0, 2000: 0} {
		if got := m.before(bytes); got != want {
			t.Errorf("before %d bytes: %d, want %d", bytes, got, want)
		}
	}
	m.forget(50)
	if got := m.before(600); got != 0 {
		t.Errorf("forgotten marks answer %d", got)
	}
}

// A snapshot that could not be written is tried again, whether or not the group continues.
func TestSnapshotIsTriedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := withSnapshots(newCluster(t, 1, 1), 4000)
		n := c.nodes[1]
		n.snaps.failWith(errors.New("no disk"))
		c.startAll()
		proposeMany(t, c.leader(1).engine, 1, 50)
		waitFor(t, "a try that failed", func() bool { return len(eventsOf[SnapshotFailed](n.events)) > 0 })
		n.snaps.failWith(nil)
		waitFor(t, "a snapshot", func() bool { return len(n.snaps.saved()) == 1 })
	})
}

// Snapshots that came due while a slow one was being made are made up for once the group is quiet,
// so that its log is compacted after all.
func TestMissedSnapshotIsMadeUpFor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := withSnapshots(newCluster(t, 1, 1), 4000)
		n := c.nodes[1]
		n.snaps.slow = time.Second
		c.startAll()
		last := proposeMany(t, c.leader(1).engine, 1, 300)
		waitFor(t, "a snapshot of all there is", func() bool {
			s, _, _ := n.snaps.Newest(1)
			return s.Index == last.Index
		})
		waitFor(t, "a short log", func() bool { return n.firstIndex(1) > last.Index-50 })
	})
}
