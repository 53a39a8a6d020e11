package multiraft

import (
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/raft/wire"
)

func (n *node) considersBehind(other *node) bool {
	s, _ := n.engine.GroupStatus(1)
	return slices.Contains(s.Behind, other.id)
}

// loseAppendsTo lets a node receive heartbeats, but no entries.
func (c *cluster) loseAppendsTo(n *node) {
	c.net.dropIf(func(_, to wire.NodeID, m *wire.Message) bool { return to == n.id && m.Type == wire.MsgAppend })
}

// One entry is enough to be behind, once it is old. Both sides know it, and the leadership is not
// handed to that replica.
func TestBehindByTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3, 1)
		leader := c.leader(1)
		lagging := c.other(leader)
		c.waitApplied(1, mustPropose(t, leader.engine, 1, "a").Index)
		c.loseAppendsTo(lagging)
		mustPropose(t, leader.engine, 1, "b")
		expect := func(after time.Duration, want bool) {
			t.Helper()
			time.Sleep(after)
			there, here := leader.considersBehind(lagging), lagging.considersBehind(lagging)
			if there != want || here != want {
				t.Fatalf("behind for its leader: %v, for itself: %v, want %v", there, here, want)
			}
		}
		expect(time.Second, false)
		expect(4*time.Second, true)
		wantCode(t, leader.engine.TransferLeader(timeoutCtx(time.Minute), 1, lagging.id), wire.CodeUnreachable)
		c.net.dropIf(func(_, _ wire.NodeID, _ *wire.Message) bool { return false })
		expect(3*time.Second, false)
	})
}

func TestBehindByBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := withSnapshots(newCluster(t, 3, 1), 4*behindBytes)
		c.startAll()
		leader := c.leader(1)
		lagging, command := c.other(leader), string(make([]byte, 1<<20))
		c.waitApplied(1, mustPropose(t, leader.engine, 1, "a").Index)
		c.loseAppendsTo(lagging)
		for range behindBytes>>20 + 10 {
			mustPropose(t, leader.engine, 1, command)
		}
		time.Sleep(300 * time.Millisecond)
		if !leader.considersBehind(lagging) || !lagging.considersBehind(lagging) {
			t.Error("it does not count as behind")
		}
	})
}

// A follower that has the log is behind while its machine is.
func TestBehindInApplying(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3, 1)
		leader := c.leader(1)
		lagging := c.other(leader)
		lagging.machines[1].onApply = func([]Command) error {
			time.Sleep(8 * time.Second)
			return nil
		}
		for range 6 {
			mustPropose(t, leader.engine, 1, "a")
			time.Sleep(time.Second)
		}
		if !lagging.considersBehind(lagging) {
			t.Error("it does not count as behind")
		}

		time.Sleep(time.Minute)
		if lagging.considersBehind(lagging) {
			t.Error("it still counts as behind")
		}
	})
}

// A follower that awaits a snapshot is behind. Its transfer yields to clients until the log grows
// so fast that it becomes urgent, on both nodes.
func TestTransferYieldsUntilItIsUrgent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, leader, lagging := newLagging(t)
		leader.courier.failWith(errors.New("the link is narrow"))
		c.net.isolate(lagging.id, false)
		time.Sleep(3 * time.Second)
		if !leader.considersBehind(lagging) || !lagging.considersBehind(lagging) {
			t.Error("it does not count as behind")
		}

		expect := func(when string, want bool) {
			t.Helper()
			sender, receiver := leader.engine.Yielding(), lagging.engine.Yielding()
			if sender != want || receiver != want {
				t.Errorf("%s: the sender yields: %v, the receiver: %v", when, sender, receiver)
			}
		}
		read := func() {
			for range 4 {
				// it cannot answer yet
				_, _ = lagging.engine.Query(timeoutCtx(150*time.Millisecond), 1, nil)
			}
		}
		expect("idle", false)
		read()
		expect("with clients", true)
		proposeMany(t, leader.engine, 1, 200)
		read()
		expect("after the log has grown", false)
	})
}

// A commit is late relative to the usual commit time of its disk.
func TestBusyFollowsTheDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 1, 1)
		n := c.leader(1)
		busyAtEndOf := func(commit time.Duration) (busy bool) {
			n.log.onCommit(func([]wire.LogUpdate) error {
				time.Sleep(commit)
				return nil
			})
			var caller sync.WaitGroup
			defer caller.Wait()
			caller.Go(func() { mustPropose(t, n.engine, 1, "a") })
			time.Sleep(commit - time.Microsecond)
			return n.engine.Busy()
		}
		if !busyAtEndOf(10 * time.Millisecond) {
			t.Error("10 ms are not late on a fast disk")
		}

		for range 100 {
			busyAtEndOf(10 * time.Millisecond)
		}
		if usual, slow := busyAtEndOf(10*time.Millisecond), busyAtEndOf(40*time.Millisecond); usual || !slow {
			t.Errorf("on a disk that takes 10 ms, 10 ms are late: %v, 40 ms: %v", usual, slow)
		}
	})
}

// A learner with syncs of 20 ms keeps up with a busy group, but never comes within a few entries of
// its leader.
func TestLearnerOnSlowerDiskIsPromoted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 2, 1)
		for _, n := range c.nodes {
			n.log.mu.groups[1].state.Membership = wire.Membership{Voters: []wire.NodeID{1}}
		}

		c.start(1, 2)
		c.nodes[2].log.onCommit(func([]wire.LogUpdate) error {
			time.Sleep(20 * time.Millisecond)
			return nil
		})
		e := c.leaderOf(1, 1).engine
		mustPropose(t, e, 1, "a")
		must(t, e.Change(timeoutCtx(time.Second), 1, wire.OneChange(wire.ChangeAddLearner, 2)))
		for n := 0; e.stats.promotions.Load() == 0; n++ {
			if n == 5000 {
				t.Fatal("it is still a learner")
			}
			mustPropose(t, e, 1, "a")
			time.Sleep(200 * time.Microsecond)
		}
	})
}

// The log outgrows a small state during its transfer, and is kept all the same. If it has to be
// compacted, the next transfer follows at once.
func TestLogOutgrowsStateDuringTransfer(t *testing.T) {
	for _, transfers := range []int{1, 2} {
		synctest.Test(t, func(t *testing.T) {
			c, leader, lagging := newLagging(t)
			time.Sleep(5 * time.Second)
			leader.snaps.reportsZeroSize.Store(true)
			leader.courier.time = 2 * time.Second
			c.net.isolate(lagging.id, false)
			waitFor(t, "a transfer", func() bool { return leader.courier.running() > 0 })
			time.Sleep(1100 * time.Millisecond)
			for range 16 {
				mustPropose(t, leader.engine, 1, string(make([]byte, minTailBytes/8)))
				time.Sleep(time.Millisecond)
			}

			time.Sleep(100 * time.Millisecond)
			if transfers == 2 {
				leader.engine.DropTail(1)
			}

			time.Sleep(6 * time.Second)
			if got := lagging.machines[1].restored(); got != transfers || leader.considersBehind(lagging) {
				t.Errorf("%d snapshots were installed, want %d; behind: %v",
					got, transfers, leader.considersBehind(lagging))
			}
		})
	}
}

// A follower that returns learns from the first heartbeat that it needs a snapshot, before its
// leader has heard from it.
func TestBehindByCompaction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := withSnapshots(newCluster(t, 3, 1), 4<<10)
		c.startAll()
		leader := c.leader(1)
		lagging := c.other(leader)
		held := mustPropose(t, leader.engine, 1, "a").Index
		c.waitApplied(1, held)
		c.net.dropIf(func(from, to wire.NodeID, m *wire.Message) bool {
			return from == lagging.id || to == lagging.id && m.Type != wire.MsgHeartbeat
		})
		for first := held; first <= held+1; first, _ = leader.engine.cfg.Log.Bounds(1) {
			mustPropose(t, leader.engine, 1, string(make([]byte, 4<<10)))
			time.Sleep(10 * time.Millisecond)
		}

		time.Sleep(300 * time.Millisecond)
		if !leader.considersBehind(lagging) || !lagging.considersBehind(lagging) {
			t.Error("it does not count as behind")
		}
	})
}
