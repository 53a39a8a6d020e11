package multiraft

import (
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/raft/wire"
)

// In a busy group a write costs one append per follower. The last commit still reaches them: at
// once for a read, else by the timer.
func TestEmptyAppendsLinger(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1)
		c.net.delay = 0
		c.startAll()
		leader := c.leader(1)
		follower := c.other(leader).engine
		write := func(n int) (last Result) {
			for range n {
				last = mustPropose(t, leader.engine, 1, "x")
				synctest.Wait()
			}
			return last
		}
		write(promptPerTick)
		var appends atomic.Int64
		c.net.dropIf(func(_, _ wire.NodeID, m *wire.Message) bool {
			if m.Type == wire.MsgAppend {
				appends.Add(1)
			}
			return false
		})
		last := write(50)
		if appends.Load() != 100 {
			t.Errorf("%d appends for 50 writes, want 100", appends.Load())
		}

		synctest.Sleep(lingerTime)
		if s, _ := follower.GroupStatus(1); s.Applied != last.Index {
			t.Errorf("the follower has applied %d of %d", s.Applied, last.Index)
		}

		write(promptPerTick)
		if _, err := follower.Query(timeoutCtx(lingerTime/2), 1, nil); err != nil {
			t.Errorf("a read at the follower waited: %v", err)
		}
	})
}

// Under many reads, a round asks only the quicker follower. If that one stops responding, the other
// takes its place.
func TestRedundantHeartbeatsLinger(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1)
		c.net.delay = 0
		c.startAll()
		leader := c.leader(1).engine
		read := func(n int) time.Duration {
			began := time.Now()
			for range n {
				_, err := leader.Query(timeoutCtx(time.Second), 1, nil)
				must(t, err)
				synctest.Wait()
			}
			return time.Since(began)
		}
		var heartbeats, quick atomic.Uint64
		c.net.dropIf(func(_, to wire.NodeID, m *wire.Message) bool {
			if m.Type == wire.MsgHeartbeat {
				heartbeats.Add(1)
				quick.Store(uint64(to))
			}
			return false
		})
		read(10)
		if heartbeats.Load() < 20 {
			t.Errorf("the first 10 reads took %d heartbeats, want both followers asked each time", heartbeats.Load())
		}

		read(2 * int(leader.cfg.Heartbeat/lingerTime))
		<-*leader.nextTick.Load()
		synctest.Wait()
		heartbeats.Store(0)
		if took := read(50); took != 0 || heartbeats.Load() != 50 {
			t.Errorf("50 reads took %v and %d heartbeats, want no time and 50", took, heartbeats.Load())
		}

		c.net.dropIf(func(_, to wire.NodeID, _ *wire.Message) bool { return uint64(to) == quick.Load() })
		if took := read(50); took > lingerTime {
			t.Errorf("without the quicker follower, 50 reads took %v", took)
		}
	})
}

// Proposals that were held back leave in the turn that learns of the commit, because nothing else
// wakes the worker for them.
func TestHeldProposalsFollowTheCommit(t *testing.T) {
	c := newCluster(t, 3, 1)
	h, n := newManualCluster(c), c.nodes[1]
	h.lead(n)
	for range maxOutstandingBatches + 1 {
		h.propose(n, 1, "x")
		h.turn(n)
	}
	inbox := n.engine.workerOf(1).inbox
	held := inbox.requests()
	n.engine.log.commit()
	h.turn(n)
	if held != 1 || inbox.requests() != 0 {
		t.Errorf("%d held before the commit and %d after, want 1 and 0", held, inbox.requests())
	}
}

// Writes that come at one moment to many quiet groups share their syncs.
func TestBurstOverQuietGroupsSharesSyncs(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	synctest.Test(t, func(t *testing.T) {
		var groups []wire.GroupID
		for g := range wire.GroupID(100) {
			groups = append(groups, g+1)
		}

		c := startCluster(t, 1, groups...)
		defer c.killAll()
		for _, g := range groups {
			c.leader(g)
		}

		e := c.nodes[1].engine
		before := e.Stats().Commits
		var callers sync.WaitGroup
		for _, g := range groups {
			callers.Go(func() {
				if _, err := e.Propose(t.Context(), g, nil); err != nil {
					t.Error(err)
				}
			})
		}

		callers.Wait()
		syncs := int(e.Stats().Commits - before)
		t.Logf("%d syncs", syncs)
		if syncs > len(groups)/4 {
			t.Errorf("%d syncs for %d writes, want one for 4 at most", syncs, len(groups))
		}
	})
}

func TestLoneClientStartsNoBurst(t *testing.T) {
	b := newInbox(0)
	for i, step := range []struct {
		groups []wire.GroupID
		want   bool
	}{
		{[]wire.GroupID{1}, true},
		{[]wire.GroupID{1}, false},
		{nil, false},
		{[]wire.GroupID{2, 3}, false}, // these have been gathered already
		{[]wire.GroupID{1}, false},
		{[]wire.GroupID{2}, true},
	} {
		for _, id := range step.groups {
			g := (&group{id: id})
			if i%2 == 0 {
				b.propose(&proposal{g: g})
			} else {
				b.read(&read{g: g})
			}
		}
		if got := b.mayStartBurst(); got != step.want {
			t.Errorf("step %d, requests to groups %v: %v", i, step.groups, got)
		}
		b.swap(&inboxItems{}, 0)
	}
}
