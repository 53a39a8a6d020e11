package multiraft

import (
	"sync/atomic"
	"testing"
	"testing/synctest"

	"flotilla/raft/wire"
)

// lightLoad returns a cluster whose network takes no time, and the leader of its one group, which
// is awake. A tick has just passed.
func lightLoad(t *testing.T) (*cluster, *Engine) {
	c := newCluster(t, 3, 1)
	c.net.delay = 0
	c.startAll()
	leader := c.leader(1).engine
	for range 3 {
		mustPropose(t, leader, 1, "x")
		<-*leader.nextTick.Load()
	}
	synctest.Wait()
	return c, leader
}

// A turn is a wake-up of a worker. The leader needs one for the proposal, its sync and each
// acknowledgement. A follower needs one for the append, its sync and the commit notice.
func TestCostOfALoneWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, leader := lightLoad(t)
		count := func() (frames, syncs, turns uint64) {
			for _, n := range c.nodes {
				s := n.engine.Stats()
				frames, syncs, turns = frames+s.Sends, syncs+s.Commits, turns+s.Turns
			}
			return frames, syncs, turns
		}
		frames, syncs, turns := count()
		written := mustPropose(t, leader, 1, "x").Index
		synctest.Wait()
		if f, s, n := count(); f-frames != 6 || s-syncs != 3 || n-turns > 10 {
			t.Errorf("%d frames, %d syncs and %d turns, want 6, 3 and at most 10", f-frames, s-syncs, n-turns)
		}

		for id, n := range c.nodes {
			if s, _ := n.engine.GroupStatus(1); s.Applied < written {
				t.Errorf("node %d needs a heartbeat to apply the write", id)
			}
		}
	})
}

// An unanswered notice does not repeat a lost acknowledgement, so the heartbeats must.
func TestLostAcknowledgementsAreAskedForAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, leader := lightLoad(t)
		var replies atomic.Int64
		c.net.dropIf(func(_, _ wire.NodeID, m *wire.Message) bool {
			return m.Type == wire.MsgAppendReply && replies.Add(1) <= 2
		})
		if _, err := leader.Propose(timeoutCtx(3*leader.cfg.Heartbeat), 1, nil); err != nil {
			t.Error(err)
		}
	})
}

// A read at a follower takes a request and a reply, even if the notice of the last commit was lost.
func TestCostOfALoneRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, leader := lightLoad(t)
		c.net.dropIf(func(_, _ wire.NodeID, m *wire.Message) bool {
			return m.Type == wire.MsgAppend && m.IsCommitNotice()
		})
		mustPropose(t, leader, 1, "x")
		synctest.Wait()
		var messages atomic.Int64
		c.net.dropIf(func(wire.NodeID, wire.NodeID, *wire.Message) bool {
			messages.Add(1)
			return false
		})
		got, err := c.other(c.leader(1)).engine.Query(timeoutCtx(lingerTime/2), 1, nil)
		synctest.Wait()
		if err != nil || string(got) != "4" || messages.Load() != 2 {
			t.Errorf("read %q after %d messages, want 4 after 2: %v", got, messages.Load(), err)
		}
	})
}
