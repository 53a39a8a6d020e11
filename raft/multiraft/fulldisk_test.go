package multiraft

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/raft/wire"
)

// onlyReserve is a log store that has nothing left but its reserve.
func onlyReserve(batch []wire.LogUpdate) error {
	if slices.ContainsFunc(batch, func(u wire.LogUpdate) bool {
		return len(u.Entries) > 0 && u.Group != wire.MetadataGroup && !u.Closing
	}) {
		return wire.ErrNoSpace
	}
	return nil
}

// When data groups have filled every disk, group 0 commits, and a group can be closed and removed.
func TestFullDisksLeaveSpaceToDelete(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 0, 1, 2)
		c.config = func(cfg *Config) { cfg.Workers = 1 }
		c.startAll()
		leaders := []*node{c.leader(0), c.leader(1), c.leader(2)}
		for _, n := range c.nodes {
			n.log.onCommit(onlyReserve)
		}

		for g := wire.GroupID(1); g <= 2; g++ {
			go leaders[g].engine.Propose(timeoutCtx(time.Second), g, []byte("finds no space")) //nolint:errcheck // it never commits
		}
		time.Sleep(10 * time.Second)
		for _, n := range c.nodes {
			mustPropose(t, n.engine, 0, "group 0 goes on")
		}

		for tries, closed := 0, false; !closed; tries++ {
			if tries == 100 {
				t.Fatal("group 1 cannot be closed")
			}
			for _, n := range c.nodes {
				closed = n.engine.CloseGroup(timeoutCtx(time.Second), 1) == nil || closed
			}
			time.Sleep(100 * time.Millisecond)
		}

		// If group 1 has filled the disks first, the command of group 2 was refused, and nothing
		// waits for space any more.
		if _, err := leaders[2].engine.Propose(timeoutCtx(10*time.Second), 2, []byte("finds no space")); err == nil {
			t.Fatal("a full disk has taken a command")
		}
		for _, n := range c.nodes {
			if n.engine.DiskErr() == nil {
				t.Errorf("node %d does not report its full disk", n.id)
			}
			// group 2 is not closed, as in a deletion by force
			for g := wire.GroupID(1); g <= 2; g++ {
				if err := n.engine.RemoveGroup(timeoutCtx(time.Second), g); err != nil {
					t.Errorf("node %d, group %d: %v", n.id, g, err)
				}
			}
		}
	})
}

// A command that waits for space costs its group the leader, and a deletion needs one for a read.
func TestGroupThatExpectsClosingAnswersReadsOnFullDisks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 0, 1)
		c.startAll()
		leader := c.leader(1)
		for _, n := range c.nodes {
			n.log.onCommit(onlyReserve)
		}
		if _, err := leader.engine.Propose(timeoutCtx(10*time.Second), 1, []byte("finds no space")); err == nil {
			t.Fatal("a full disk has taken a command")
		}

		for _, n := range c.nodes {
			n.engine.ExpectClosing(1)
		}
		time.Sleep(10 * time.Second)
		if _, err := c.leader(1).engine.Query(timeoutCtx(time.Second), 1, nil); err != nil {
			t.Error(err)
		}
	})
}

// The leader offers a follower's command, which no follower can store. So nobody has acknowledged
// it, and reads must not wait for it.
func TestReadsPassAnOfferThatNoFollowerCanStore(t *testing.T) {
	for _, otherIsDown := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t, 3, 1)
			c.startAll()
			leader := c.leader(1)
			origin, other := c.nodes[leader.id%3+1], c.nodes[(leader.id+1)%3+1]
			mustPropose(t, origin.engine, 1, "fits")
			if otherIsDown {
				other.engine.Kill()
				mustPropose(t, leader.engine, 1, "fits too")
				time.Sleep(5 * time.Second)
			}

			origin.log.onCommit(onlyReserve)
			other.log.onCommit(onlyReserve)
			if _, err := origin.engine.Propose(timeoutCtx(5*time.Second), 1, []byte("finds no space")); err == nil {
				t.Fatal("a full disk has taken a command")
			}
			for _, n := range []*node{leader, origin} {
				if _, err := n.engine.Query(timeoutCtx(time.Second), 1, nil); err != nil {
					t.Errorf("the other follower is down: %v; at node %d: %v", otherIsDown, n.id, err)
				}
			}
		})
	}
}

// Group 0 resumes at a follower, however many entries of other groups wait there for space.
func TestGroupZeroOvertakesUpdatesThatWaitForSpace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 0, 1, 2, 3, 4, 5, 6, 7, 8)
		c.config = func(cfg *Config) { cfg.NodeBytes = 20 << 20 }
		c.startAll()
		for _, g := range c.groups {
			if n := c.leader(g); n.id == 3 {
				must(t, n.engine.TransferLeader(timeoutCtx(time.Minute), g, 1))
			}
		}

		full := c.nodes[3]
		full.log.onCommit(onlyReserve)
		for range 4 {
			for _, g := range c.groups[1:] {
				mustPropose(t, c.leaderOf(g, 1, 2).engine, g, strings.Repeat("x", 1<<20))
			}
		}

		catchesUp := func(groups ...wire.GroupID) {
			time.Sleep(5 * time.Second)
			for _, g := range groups {
				want, _ := c.leaderOf(g, 1, 2).engine.GroupStatus(g)
				if got, _ := full.engine.GroupStatus(g); got.Applied != want.Applied {
					t.Errorf("group %d: the follower has applied %d of %d", g, got.Applied, want.Applied)
				}
			}
		}
		mustPropose(t, c.leaderOf(0, 1, 2).engine, 0, "x")
		catchesUp(0)
		full.log.onCommit(nil)
		catchesUp(c.groups...)
		if waiting := full.engine.log.bytes.Load(); waiting != 0 {
			t.Errorf("%d bytes still count as waiting", waiting)
		}
	})
}

// A leader that sleeps on a node whose log runs full hands over before a request needs it.
func TestFullDiskMovesSleepingLeaders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1, 2)
		c.config = func(cfg *Config) { cfg.Workers = 2 }
		c.startAll()
		full := c.leader(1)
		if n := c.leader(2); n == full {
			must(t, n.engine.TransferLeader(timeoutCtx(time.Minute), 2, c.other(n).id))
		}
		time.Sleep(10 * time.Second)
		full.log.onCommit(onlyReserve)
		mustPropose(t, c.leader(2).engine, 2, "finds no space at a follower")
		time.Sleep(3 * time.Second)
		if c.leader(1) == full {
			t.Error("the full node still leads")
		}
	})
}

// Updates that bypass the queue into the reserve leave nothing behind in the log writer's queue,
// and yet the worker is notified of all its batches in the end.
func TestTurnsDoNotPileUpWhileTheLogIsFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 0, 1)
		c.config = func(cfg *Config) { cfg.Workers = 1 }
		c.startAll()
		c.leader(0)
		n := c.leader(1)
		n.log.onCommit(onlyReserve)
		_, _ = n.engine.Propose(timeoutCtx(time.Second), 1, []byte("finds no space"))
		for range 200 {
			mustPropose(t, n.engine, 0, "goes ahead")
		}

		synctest.Wait()
		n.engine.log.mu.Lock()
		waiting := len(n.engine.log.mu.queue.turns)
		n.engine.log.mu.Unlock()
		if waiting > 5 {
			t.Errorf("%d turns wait for space", waiting)
		}

		n.log.onCommit(nil)
		synctest.Sleep(5 * time.Second)
		if left := n.engine.workers[0].outstanding; left != 0 {
			t.Errorf("the worker still waits for %d turns", left)
		}
	})
}

// When one group's entry finds every log full, another group can still elect a leader and
// answer reads.
func TestFullDisksLeaveTheReadsOfOtherGroups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1, 2)
		c.config = func(cfg *Config) { cfg.Workers = 1 }
		c.startAll()
		writer, reader := c.leader(1), c.leader(2)
		time.Sleep(10 * time.Second)
		for _, n := range c.nodes {
			n.log.onCommit(onlyReserve)
		}
		_, _ = writer.engine.Propose(timeoutCtx(time.Second), 1, []byte("finds no space"))
		time.Sleep(10 * time.Second)
		_ = c.leader(2).engine.TransferLeader(timeoutCtx(time.Second), 2, c.other(c.leader(2)).id)
		time.Sleep(10 * time.Second)
		if _, err := reader.engine.Query(timeoutCtx(time.Second), 2, nil); err != nil {
			t.Error(err)
		}
	})
}

func TestAReadOfGroupZeroDoesNotWaitForAFullDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3, 0)
		leader := c.leader(0)
		time.Sleep(time.Second)
		full := c.other(leader)
		full.log.onCommit(func([]wire.LogUpdate) error { return wire.ErrNoSpace })
		mustPropose(t, leader.engine, 0, "x")
		_, err := full.engine.Query(timeoutCtx(time.Minute), 0, nil)
		if wire.CodeOf(err) != wire.CodeStorage {
			t.Error(err)
		}
	})
}
