package multiraft

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/commitnotice"
	"flotilla/raft/wire"
)

// unwatched is a machine for whose changes nobody waits.
type unwatched struct{ recorder }

func (*unwatched) CommitNotices() commitnotice.Wish { return commitnotice.None }

// lightLoad is a cluster whose network takes no time, and whose groups are all awake. A tick has just passed.
type lightLoad struct {
	*cluster
	leads, follows *Engine // group 1
}

func newLightLoad(t *testing.T, groups wire.GroupID, machine func() StateMachine) lightLoad {
	var ids []wire.GroupID
	for g := range groups {
		ids = append(ids, g+1)
	}
	c := newCluster(t, 3, ids...)
	c.net.delay, c.machines = 0, func(wire.NodeID, wire.GroupID) StateMachine { return machine() }
	c.startAll()
	t.Cleanup(c.killAll)
	for range eventTicks + 2 {
		for _, g := range ids {
			mustPropose(t, c.leader(g).engine, g, "x")
		}
		<-*c.nodes[1].engine.nextTick.Load()
	}
	leader := c.leader(1)
	<-*leader.engine.nextTick.Load()
	synctest.Wait()
	return lightLoad{c, leader.engine, c.other(leader).engine}
}

func (l lightLoad) write() wire.Index {
	defer synctest.Wait()
	return mustPropose(l.t, l.leads, 1, "x").Index
}

func (l lightLoad) followerHas(i wire.Index) bool {
	s, _ := l.follows.GroupStatus(1)
	return s.Applied >= i
}

func newUnwatched() StateMachine { return new(unwatched) }

// A turn is a wake-up of a worker. The leader needs one for the proposal, its sync and each acknowledgement. A follower needs one for
// the append, its sync and the notice.
func TestCostOfALoneWrite(t *testing.T) {
	for name, c := range map[string]struct {
		groups        wire.GroupID
		machine       func() StateMachine
		frames, turns uint64
	}{
		"nobody waits at the followers": {fewAwake + 1, newUnwatched, 4, 8},
		"few groups":                    {fewAwake, newUnwatched, 6, 10},
		"an embedder's machine":         {fewAwake + 1, func() StateMachine { return nil }, 6, 10},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				l := newLightLoad(t, c.groups, c.machine)
				count := func() (frames, syncs, turns uint64) {
					for _, n := range l.nodes {
						s := n.engine.Stats()
						frames, syncs, turns = frames+s.Sends, syncs+s.Commits, turns+s.Turns
					}
					return frames, syncs, turns
				}
				frames, syncs, turns := count()
				last := l.write()
				if f, s, n := count(); f-frames != c.frames || s-syncs != 3 || n-turns > c.turns {
					t.Errorf("%d frames, %d syncs and %d turns, want %d, 3 and at most %d", f-frames, s-syncs, n-turns, c.frames, c.turns)
				}
				time.Sleep(l.leads.cfg.Heartbeat)
				if synctest.Wait(); !l.followerHas(last) {
					t.Error("the follower lacks the write after a heartbeat")
				}
			})
		})
	}
}

func TestReaderAtAFollowerWaitsForNoHeartbeat(t *testing.T) {
	for name, read := range map[string]func(*Engine, wire.Index) error{
		"wait": func(e *Engine, i wire.Index) error { return (&Watcher{e.lookup(1)}).Wait(within(lingerTime/2), i) },
		"query": func(e *Engine, _ wire.Index) error {
			_, err := e.Query(within(lingerTime/2), 1, nil)
			return err
		},
		"stale query": func(e *Engine, _ wire.Index) error {
			_, err := e.QueryStale(within(lingerTime/2), 1, nil)
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				l := newLightLoad(t, fewAwake+1, newUnwatched)
				last := l.write()
				if l.followerHas(last) {
					t.Fatal("the follower has not declined notices")
				}
				err := read(l.follows, last)
				if synctest.Wait(); err != nil || !l.followerHas(last) || !l.followerHas(l.write()) {
					t.Errorf("the follower lags after a read, whose error is %v", err)
				}
			})
		})
	}
}

func TestForwardedWriteIsSeenWithoutTheLeader(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		l := newLightLoad(t, fewAwake+1, newUnwatched)
		self, leader := l.follows.cfg.Self, l.leads.cfg.Self
		l.net.lose(func(_, to wire.NodeID, _ *wire.Message) bool { return to != self && to != leader }) // the commit needs this follower
		written := mustPropose(t, l.follows, 1, "x")
		l.kill(leader)
		if err := (&Watcher{l.follows.lookup(1)}).Wait(within(lingerTime/2), written.Index); err != nil {
			t.Error(err)
		}
	})
}

// An unanswered notice does not repeat a lost acknowledgement, so the heartbeats must.
func TestLostAcknowledgementsAreAskedForAgain(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		l := newLightLoad(t, fewAwake+1, newUnwatched)
		var replies atomic.Int64
		l.net.lose(func(_, _ wire.NodeID, m *wire.Message) bool {
			return m.Type == wire.MsgAppendReply && replies.Add(1) <= 2
		})
		if _, err := l.leads.Propose(within(3*l.leads.cfg.Heartbeat), 1, nil); err != nil {
			t.Error(err)
		}
	})
}

func TestLostRequestForNoticesCostsOneHeartbeat(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		l := newLightLoad(t, fewAwake+1, newUnwatched)
		last := l.write()
		var lost atomic.Int64
		l.net.lose(func(_, _ wire.NodeID, m *wire.Message) bool {
			return m.Type == wire.MsgHeartbeatReply && m.Hint != 0 && lost.Add(1) > 0
		})
		err := (&Watcher{l.follows.lookup(1)}).Wait(within(l.leads.cfg.Heartbeat*3/2), last)
		if err != nil || lost.Load() == 0 || !l.followerHas(l.write()) {
			t.Errorf("the follower lags after %d lost requests: %v", lost.Load(), err)
		}
	})
}
