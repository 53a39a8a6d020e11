package multiraft

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/raft/wire"
)

// slowFreezer is a concurrentFreezer whose flush ends with what it gets from disk.
type slowFreezer struct {
	hookedMachine
	disk chan error

	applied, flushed atomic.Uint64
}

func (m *slowFreezer) Progress() *atomic.Uint64 { return &m.applied }

func (m *slowFreezer) FreezeBeside(resume func(*atomic.Uint64)) (Frozen, error) {
	resume(&m.flushed)
	if err := <-m.disk; err != nil {
		return nil, err
	}
	return m.Freeze()
}

// hangInFlush returns a node whose group 1 waits for the disk in FreezeBeside.
func hangInFlush(t *testing.T) (*cluster, *Engine, *slowFreezer) {
	c := withSnapshots(newCluster(t, 1, 1), 4000)
	m := &slowFreezer{hook: func(string) {}, disk: make(chan error)}
	c.machines = func(wire.NodeID, wire.GroupID) StateMachine { return m }
	e := c.startSingle()
	t.Cleanup(func() {
		close(m.disk)
		c.killAll()
	})
	proposeMany(t, e, 1, 100)
	return c, e, m
}

func TestCommandsDoNotHideAHungFlush(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, e, m := hangInFlush(t)
		stuckDespite := func(counter *atomic.Uint64) bool {
			for range 100 {
				counter.Add(1)
				<-*e.nextTick.Load()
			}
			s, _ := e.GroupStatus(1)
			return s.Stuck != nil
		}
		if !stuckDespite(&m.applied) {
			t.Error("a flush that hangs is not reported")
		}
		if stuckDespite(&m.flushed) {
			t.Error("a flush that advances is reported")
		}
	})
}

func TestARestartWaitsForTheFlushOfTheEarlierMachine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, e, m := hangInFlush(t)
		e.lookup(1).quarantine(ErrReopen)
		restart := Restart{
			Config: func(*GroupConfig) GroupConfig { return GroupConfig{ID: 1, Machine: new(recordingMachine)} },
		}
		err := e.RestartGroup(timeoutCtx(time.Minute), 1, restart)
		if !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("a restart during the flush: %v", err)
		}
		m.disk <- wire.ErrNoSpace
		if err := e.RestartGroup(timeoutCtx(time.Minute), 1, restart); err != nil {
			t.Errorf("a restart after the flush: %v", err)
		}
	})
}

func TestAGroupGoesOnBesideAFreezeButItsSnapshotWaits(t *testing.T) {
	for _, outcome := range []error{nil, wire.ErrNoSpace, ErrReopen} {
		synctest.Test(t, func(t *testing.T) {
			c, e, m := hangInFlush(t)
			time.Sleep(time.Minute)
			n := c.nodes[1]
			if s, _ := e.GroupStatus(1); len(n.snaps.saved()) > 0 || n.firstIndex(1) > 1 || s.Stuck == nil {
				t.Fatalf("while the disk hangs: snapshots %v, a log from %d, stuck: %v",
					n.snaps.saved(), n.firstIndex(1), s.Stuck)
			}
			m.disk <- outcome
			time.Sleep(time.Second)
			saved, fault := n.snaps.saved(), e.lookup(1).fault.Load()
			if (len(saved) == 1) != (outcome == nil) || (fault != nil) != (outcome == ErrReopen) {
				t.Errorf("after %v: snapshots %v, fault %v", outcome, saved, fault)
			}
		})
	}
}
