package multiraft

import (
	"testing"
	"testing/synctest"
	"time"

	"flotilla/raft"
)

// References end with the process, so after a restart a leader has a shortened log and no snapshot
// at all.
func TestTransferBeginsAsSoonAsTheFirstSnapshotIsMade(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := withSnapshots(newCluster(t, 3, 1), 4000)
		c.mayRefer = true
		c.startAll()
		leader, behind := c.leaveBehind(t, 200)
		time.Sleep(10 * time.Second) // of fake time, until no snapshot is being made
		must(t, leader.snaps.Drop(1))
		c.net.isolate(behind.id, false)
		waitFor(t, "a new snapshot", func() bool {
			_, made := leader.snaps.get(1)
			return made
		})
		time.Sleep(time.Millisecond) // lets all nodes become idle
		if leader.courier.count() == 0 {
			t.Error("the snapshot is there, but the follower waits until the core names it again")
		}
	})
}

// A postponed need may meet a new one for the same follower, or outlast its term. Neither may break
// the transfer.
func TestOutdatedNeedBreaksNoTransfer(t *testing.T) {
	for name, outdate := range map[string]func(raft.SnapshotNeed) []raft.SnapshotNeed{
		"named again": func(n raft.SnapshotNeed) []raft.SnapshotNeed { return []raft.SnapshotNeed{n, n} },
		"of an earlier term": func(n raft.SnapshotNeed) []raft.SnapshotNeed {
			n.Term--
			return []raft.SnapshotNeed{n}
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, leader, behind := newLagging(t)
				e, g := leader.engine, leader.engine.lookup(1)
				leader.courier.time = time.Second
				e.sendSlots.withhold(defaultSnapshotSends) // so that the follower goes on waiting
				c.net.isolate(behind.id, false)
				// of fake time, until the core knows that the follower needs a snapshot
				time.Sleep(10 * time.Second)
				g.w.inbox.enqueueTask(func(w *worker) {
					e.sendSlots.giveBack(defaultSnapshotSends)
					g.snaps.needs = outdate(raft.SnapshotNeed{
						Node:  behind.id,
						Term:  g.core.Status().Term,
						Index: leader.firstIndex(1) - 1,
					})
					w.activate(g)
				})
				waitFor(t, "the follower's snapshot", func() bool { return behind.machines[1].restored() > 0 })
				if n := leader.courier.count(); n != 1 {
					t.Errorf("it took %d transfers: %v", n, eventsOf[SnapshotSent](leader.events))
				}
			})
		})
	}
}
