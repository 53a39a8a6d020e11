package multiraft

import (
	"testing"
	"time"
)

// While groups move in bulk, learners ask for every slot that becomes free. A voter that is behind must not wait for them all.
func TestVoterGetsItsSnapshotAmongLearners(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := withSnapshots(newCluster(t, 3, 1), 4000)
		c.startAll()
		defer c.killAll()
		leader, behind := c.leaveBehind(t, 300)
		e := leader.engine
		learnersAsk := func() (began int) {
			for e.beginSend(false) {
				began++
			}
			return began
		}
		waitFor(t, "free slots", func() bool { return e.sends.Load() == 0 })
		learnersAsk()
		c.net.isolate(behind.id, false)
		time.Sleep(10 * time.Second)
		e.sends.Add(-defaultSnapshotSends)
		if n := learnersAsk(); n >= defaultSnapshotSends {
			t.Fatalf("learners took %d slots while a voter waits", n)
		}
		waitFor(t, "the voter's snapshot", func() bool { return behind.machines[1].restored() > 0 })
		waitFor(t, "all slots for learners", func() bool { return learnersAsk() > 0 && e.sends.Load() == defaultSnapshotSends })
	})
}
