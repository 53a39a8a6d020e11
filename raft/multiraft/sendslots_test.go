package multiraft

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// withhold takes n slots out of use, which must be free or about to be.
func (s *sendSlots) withhold(n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.free -= n
}

// giveBack undoes withhold.
func (s *sendSlots) giveBack(n int) {
	for range n {
		s.release()
	}
}

func TestOrderOfSendSlots(t *testing.T) {
	var granted []wire.GroupID
	slots := newSendSlots(1, func(g *group, need raft.SnapshotNeed) {
		granted = append(granted, g.id)
		if need.Index != 2 {
			t.Errorf("group %d gets its slot for an outdated need", g.id)
		}
	})
	slots.withhold(1)

	// The groups from 10 on ask for learners. All ask twice.
	groups := []*group{{id: 11}, {id: 12}, {id: 13}, {id: 14}, {id: 1}, {id: 2}, {id: 0}}
	for _, index := range []wire.Index{1, 2} {
		for _, g := range groups {
			if slots.take(g, raft.SnapshotNeed{Node: 2, Index: index}, g.id >= 10) {
				t.Fatalf("group %d got a slot that is in use", g.id)
			}
		}
	}

	slots.giveBack(len(groups) + 1)
	if want := []wire.GroupID{0, 1, 11, 2, 12, 13, 14}; !slices.Equal(granted, want) {
		t.Errorf("the order is %v, want %v", granted, want)
	}
	if slots.free != 1 || len(slots.needs) != 0 {
		t.Errorf("in the end %d slots are free, and %d requests wait", slots.free, len(slots.needs))
	}
}

// laggingGroups is how many groups startManyLagging starts.
const laggingGroups = 60

// startManyLagging starts three nodes. Node 3 is cut off and needs a snapshot of every group, and
// node 1 leads them all. A transfer takes 2 ms.
func startManyLagging(t *testing.T) (c *cluster, leader, behind *node) {
	var groups []wire.GroupID
	for i := range laggingGroups {
		groups = append(groups, wire.GroupID(i+1))
	}
	c = withSnapshots(newCluster(t, 3, groups...), 4000)
	leader, behind = c.nodes[1], c.nodes[3]
	leader.courier.time = 2 * time.Millisecond
	c.net.dropIf(func(from, _ wire.NodeID, m *wire.Message) bool {
		return from != leader.id && m.Type == wire.MsgPreVote
	})
	c.startAll()
	for _, g := range groups {
		c.leader(g)
	}

	c.net.isolate(behind.id, true)
	for range 6 {
		for _, g := range groups {
			mustPropose(t, leader.engine, g, strings.Repeat("x", 4000))
		}
		time.Sleep(time.Millisecond) // lets all nodes become idle
	}
	waitFor(t, "compacted logs", func() bool {
		return !slices.ContainsFunc(groups, func(g wire.GroupID) bool { return leader.firstIndex(g) < 4 })
	})
	return c, leader, behind
}

// awaitAllInstalled waits until n has installed a snapshot of each lagging group.
func (n *node) awaitAllInstalled(t *testing.T) {
	t.Helper()
	waitFor(t, "all snapshots", func() bool { return n.engine.stats.snapshotsInstalled.Load() == laggingGroups })
}

// A core repeats its need only once per election timeout. No slot may lie idle until then.
func TestSmallSnapshotsFollowEachOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, leader, behind := startManyLagging(t)
		c.net.isolate(behind.id, false)
		waitFor(t, "the first transfer", func() bool { return leader.courier.count() > 0 })
		began := time.Now()
		behind.awaitAllInstalled(t)
		if took := time.Since(began); took > 500*time.Millisecond {
			t.Errorf("%d transfers of 2 ms took %v", laggingGroups, took)
		}

		leader.courier.mu.Lock()
		defer leader.courier.mu.Unlock()
		if got := &leader.courier.mu; got.peak != defaultSnapshotSends || got.sends != laggingGroups {
			t.Errorf("there were %d transfers, up to %d at a time", got.sends, got.peak)
		}
	})
}

func TestRefusedSnapshotsDoNotFollowEachOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, leader, behind := startManyLagging(t)
		leader.courier.failWith(errors.New("no space"))
		c.net.isolate(behind.id, false)
		waitFor(t, "the first transfer", func() bool { return leader.courier.count() > 0 })
		const ticks = 20
		time.Sleep(ticks * leader.engine.cfg.Heartbeat)
		if n := leader.courier.count(); n > (ticks+2)*defaultSnapshotSends {
			t.Errorf("%d transfers failed in %d ticks", n, ticks)
		}

		leader.courier.failWith(nil)
		behind.awaitAllInstalled(t)
	})
}

// A transfer to a dead node would hold its slot until a timeout, once for each group.
func TestSilentFollowerGetsNoSendSlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, leader, behind := startManyLagging(t)
		slots := leader.engine.sendSlots
		slots.withhold(defaultSnapshotSends)
		c.net.isolate(behind.id, false)
		time.Sleep(2 * time.Second)
		c.net.isolate(behind.id, true)
		time.Sleep(2 * time.Second)

		slots.giveBack(defaultSnapshotSends)
		time.Sleep(time.Second)
		if n := leader.courier.count(); n != 0 {
			t.Errorf("%d transfers began", n)
		}
		c.net.isolate(behind.id, false)
		behind.awaitAllInstalled(t)
	})
}
