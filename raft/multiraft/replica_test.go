package multiraft

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
)

// closable is a machine that records that it was closed.
type closable struct {
	recordingMachine
	closed atomic.Int32
	panics bool
}

func (m *closable) Close() error {
	m.closed.Add(1)
	if m.panics {
		panic("it does not want to")
	}
	return nil
}

// A replica is removed under load. Every waiting caller is answered, the machine is closed and the
// log is dropped. Its peers go on, and learn that the group is unknown here. The same group can be
// created again at once, repeatedly.
func TestReplicaIsRemovedAndCreatedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3, 1, 2)
		origin := wire.Membership{Voters: []wire.NodeID{1, 2, 3}}
		machines := map[wire.NodeID]*closable{}
		for round := range 8 {
			victim := c.nodes[wire.NodeID(1+round%3)]
			removeUnderLoad(t, c, victim, round)
			if m := machines[victim.id]; m != nil && m.closed.Load() != 1 {
				t.Errorf("the machine of node %d was closed %d times", victim.id, m.closed.Load())
			}

			c.leader(2)
			mustPropose(t, victim.engine, 2, "the other group goes on")

			leader := c.leaderOf(1, c.others(victim.id)...)
			// or the leader would count on what it had
			mustChange(t, leader, wire.OneChange(wire.ChangeRemove, victim.id))
			mustChange(t, leader, wire.OneChange(wire.ChangeAddLearner, victim.id))
			s, _ := leader.engine.GroupStatus(1)
			machine := &closable{}
			machines[victim.id] = machine
			cfg := GroupConfig{ID: 1, Machine: machine, Since: s.Members.Index}
			for range 2 { // twice does no harm
				must(t, victim.engine.CreateGroup(timeoutCtx(10*time.Second), cfg, origin))
			}

			r := mustProposeSoon(t, leader.engine, 1)
			w, _ := victim.engine.Watch(1)
			must(t, w.Wait(timeoutCtx(time.Minute), r.Index)) // it gets the whole log
			for s, _ := victim.engine.GroupStatus(1); len(s.Voters) < 3; s, _ = victim.engine.GroupStatus(1) {
				time.Sleep(50 * time.Millisecond)
			}
		}
	})
}

// removeUnderLoad ends victim's replica of group 1 while many wait for it.
func removeUnderLoad(t *testing.T, c *cluster, victim *node, round int) {
	t.Helper()
	ends := make(chan error, 61)
	for i := range 50 {
		go func() {
			_, err := victim.engine.Propose(timeoutCtx(10*time.Second), 1, fmt.Append(nil, round, i))
			ends <- err
		}()
	}

	for range 10 {
		go func() {
			_, err := victim.engine.Query(timeoutCtx(10*time.Second), 1, nil)
			ends <- err
		}()
	}

	w, err := victim.engine.Watch(1)
	must(t, err)
	go func() { ends <- w.Wait(timeoutCtx(time.Minute), 1<<40) }()
	must(t, victim.engine.RemoveGroup(timeoutCtx(10*time.Second), 1))
	for range 61 {
		if err := <-ends; err != nil {
			wantNilOrCode(
				t,
				err,
				wire.CodeUnknownGroup,
				wire.CodeUnknownOutcome,
				wire.CodeNoLeader,
				wire.CodeNotLeader,
				wire.CodeNotApplied,
			)
		}
	}

	if _, here := victim.log.State(1); here {
		t.Error("the log is still there")
	}
	if _, here := victim.engine.GroupStatus(1); here {
		t.Error("the status shows it")
	}
	if err := victim.engine.RemoveGroup(timeoutCtx(time.Second), 1); err != nil {
		t.Errorf("ended twice: %v", err)
	}
}

func mustChange(t *testing.T, leader *node, set wire.ChangeSet) {
	t.Helper()
	err := soon.For(20*time.Second).Retry(t.Context(), func(ctx context.Context) error {
		return leader.engine.Change(ctx, 1, set)
	})
	if err != nil {
		t.Fatal(err)
	}
}

func (c *cluster) others(id wire.NodeID) (ids []wire.NodeID) {
	for other := range c.nodes {
		if other != id {
			ids = append(ids, other)
		}
	}
	return ids
}

// A crash in the middle of a removal can leave the snapshots behind. Another RemoveGroup
// drops them.
func TestRemoveGroupDropsSnapshotsWithoutALog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := withSnapshots(newCluster(t, 1, 1), 4000)
		c.startAll()
		n := c.leader(1)
		left := wire.Snapshot{Index: 7, Term: 3, Membership: wire.Membership{Voters: []wire.NodeID{n.id}}}
		must(t, n.snaps.Save(9, left, func(io.Writer) error { return nil }))
		must(t, n.engine.RemoveGroup(timeoutCtx(time.Second), 9))
		if s, _, ok := n.snaps.Newest(9); ok {
			t.Errorf("the snapshot at %d is still there", s.Index)
		}
	})
}

// RemoveGroup also drops a log from LayGroup whose replica was never started.
func TestRemoveGroupDropsALogWithoutReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 1, 1)
		n := c.leader(1)
		at := wire.Snapshot{Index: 7, Term: 3, Membership: wire.Membership{Voters: []wire.NodeID{n.id}}}
		must(t, n.engine.LayGroup(timeoutCtx(time.Second), 9, at))
		if _, exists := n.log.State(9); !exists {
			t.Fatal("there is no log: this test would check nothing")
		}
		for range 2 { // twice does no harm
			must(t, n.engine.RemoveGroup(timeoutCtx(time.Second), 9))
			if _, exists := n.log.State(9); exists {
				t.Error("the log is still there")
			}
		}
		mustPropose(t, n.engine, 1, "the other group goes on")
	})
}

// A replica that is out of service can be removed too, and is then no longer counted.
func TestQuarantinedReplicaCanBeRemoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 1, 1)
		n := c.leader(1)
		n.engine.lookup(1).quarantine(errors.New("found out"))
		must(t, n.engine.RemoveGroup(timeoutCtx(time.Second), 1))
		if s := n.engine.Stats(); s.Quarantined != 0 || s.Led != 0 {
			t.Errorf("%+v", s)
		}
	})
}

// If a machine panics in Close, its replica is still removed, and the other groups continue.
func TestMachinePanicsInClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 1, 2)
		c.machines = func(_ wire.NodeID, g wire.GroupID) StateMachine {
			return map[wire.GroupID]StateMachine{1: &closable{panics: true}}[g]
		}
		c.startAll()
		n := c.leader(1)
		if err := n.engine.RemoveGroup(timeoutCtx(time.Second), 1); err == nil {
			t.Error("the panic was not reported")
		}
		if _, exists := n.log.State(1); exists {
			t.Error("the log is still there")
		}
		mustProposeSoon(t, n.engine, 2)
	})
}

// On a full disk, a removal finishes once there is space. Its caller may cancel, and the group
// cannot be created again before that.
func TestRemovalOnAFullDiskWaitsForSpace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 1, 1)
		n := c.leader(1)
		n.log.onCommit(func([]wire.LogUpdate) error { return wire.ErrNoSpace })
		wantCode(t, n.engine.RemoveGroup(timeoutCtx(time.Second), 1), wire.CodeTimeout)
		cfg := GroupConfig{ID: 1, Machine: &recordingMachine{}}
		origin := wire.Membership{Voters: []wire.NodeID{1}}
		wantCode(t, n.engine.CreateGroup(timeoutCtx(time.Second), cfg, origin), wire.CodeOverloaded)
		n.log.onCommit(nil)
		ctx := timeoutCtx(10 * time.Second)
		for n.engine.CreateGroup(ctx, cfg, origin) != nil {
			if ctx.Err() != nil {
				t.Fatal("never made again")
			}
			time.Sleep(50 * time.Millisecond)
		}
		if r := mustProposeSoon(t, n.engine, 1); r.Index > 3 {
			t.Errorf("the new log resumes at %d", r.Index)
		}
	})
}

func mustProposeSoon(t *testing.T, e *Engine, g wire.GroupID) Result {
	t.Helper()
	var r Result
	err := soon.Retry(t.Context(), func(ctx context.Context) (err error) {
		r, err = e.Propose(ctx, g, []byte("x"))
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// The empty entry of a barrier is committed like any other and reaches no machine. Only the leader
// accepts a barrier.
func TestBarrier(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3, 1)
		leader := c.leader(1)
		before := mustPropose(t, leader.engine, 1, "a").Index
		at, err := leader.engine.Barrier(timeoutCtx(time.Second), 1)
		if err != nil || at != before+1 {
			t.Errorf("at %d, %v; want %d", at, err, before+1)
		}
		if got := leader.machines[1].commands(); len(got) != 1 {
			t.Errorf("the machine saw %d commands", len(got))
		}
		_, err = c.other(leader).engine.Barrier(timeoutCtx(time.Second), 1)
		wantCode(t, err, wire.CodeNotLeader)
		_, err = leader.engine.Barrier(timeoutCtx(time.Second), 99)
		wantCode(t, err, wire.CodeUnknownGroup)
	})
}

// While a replica is being created, no call reports that there is none, even if the caller of
// CreateGroup has left.
func TestCreationGoesOnAfterItsCallerHasLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 1, 1)
		n := c.leader(1)
		n.log.onCommit(func([]wire.LogUpdate) error { return wire.ErrNoSpace })
		cfg := GroupConfig{ID: 2, Machine: &recordingMachine{}}
		wantCode(
			t,
			n.engine.CreateGroup(timeoutCtx(time.Second), cfg, wire.Membership{Voters: []wire.NodeID{1}}),
			wire.CodeTimeout,
		)
		wantCode(t, n.engine.RemoveGroup(timeoutCtx(time.Second), 2), wire.CodeOverloaded)
		_, err := n.engine.HasGroup(2)
		wantCode(t, err, wire.CodeOverloaded)
		n.log.onCommit(nil)
		mustProposeSoon(t, n.engine, 2)
		testenv.NoError(t, n.engine.RemoveGroup(timeoutCtx(time.Second), 2))
	})
}
