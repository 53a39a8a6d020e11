package multiraft

import (
	"testing"
	"time"

	"flotilla/raft/wire"
)

// slowFreezer is a besideFreezer whose flush ends with what it gets from disk.
type slowFreezer struct {
	hooked
	disk chan error
}

func (m *slowFreezer) FreezeBeside(resume func()) (Frozen, error) {
	resume()
	if err := <-m.disk; err != nil {
		return nil, err
	}
	return m.Freeze()
}

func TestAGroupGoesOnBesideAFreezeButItsSnapshotWaits(t *testing.T) {
	for _, outcome := range []error{nil, wire.ErrNoSpace, ErrReopen} {
		inBubble(t, func(t *testing.T) {
			c, m := withSnapshots(newCluster(t, 1, 1), 4000), &slowFreezer{hooked{hook: func(string) {}}, make(chan error)}
			c.machines = func(wire.NodeID, wire.GroupID) StateMachine { return m }
			e := c.running()
			defer c.killAll()
			defer close(m.disk)
			fill(t, e, 1, 100)
			time.Sleep(time.Minute)
			n := c.nodes[1]
			if s, _ := e.GroupStatus(1); len(n.snaps.saved()) > 0 || n.first(1) > 1 || s.Stuck == nil {
				t.Fatalf("while the disk hangs: snapshots %v, a log from %d, stuck: %v", n.snaps.saved(), n.first(1), s.Stuck)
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
