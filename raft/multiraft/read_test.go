package multiraft

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// Reads at every node see what was acknowledged before them; many of one turn share one read
// index round.
func TestReadsAreLinearizableAndBatched(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, 1)
		c.net.delay = time.Millisecond
		c.startAll()
		leader := c.leader(1)
		follower := c.other(leader)
		for i := range 20 {
			mustPropose(t, leader.engine, 1, fmt.Sprint(i))
			got, err := follower.engine.Query(timeoutCtx(time.Second), 1, nil)
			if err != nil || string(got) != fmt.Sprint(i+1) {
				t.Fatalf("after %d commands: %q, %v", i+1, got, err)
			}
		}

		g := follower.engine.lookup(1)
		rounds := make(chan uint64, 1)
		count := func() uint64 {
			g.w.inbox.enqueueTask(func(*worker) { rounds <- g.reads.next })
			return <-rounds
		}
		before := count()
		for range 100 {
			go func() {
				if _, err := follower.engine.Query(timeoutCtx(time.Second), 1, nil); err != nil {
					t.Error(err)
				}
			}()
		}

		time.Sleep(100 * time.Millisecond)
		if got := count() - before; got > 5 {
			t.Errorf("%d read index rounds for 100 reads at once", got)
		}
	})
}

// If the request for a read index or its answer is lost, or the leader goes away, the read is
// retried until it is answered or its context ends. It holds up no other read.
func TestReadsSurviveLossAndLeaderChange(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, 1)
		c.net.delay = time.Millisecond
		c.startAll()
		leader := c.leader(1)
		follower := c.other(leader)
		mustPropose(t, leader.engine, 1, "x")
		c.net.dropIf(func(_, _ wire.NodeID, m *wire.Message) bool {
			return m.Type == wire.MsgReadIndex || m.Type == wire.MsgReadIndexReply
		})
		_, err := follower.engine.Query(timeoutCtx(500*time.Millisecond), 1, nil)
		wantCode(t, err, wire.CodeTimeout)
		answered := make(chan error, 1)
		go func() {
			got, err := follower.engine.Query(timeoutCtx(20*time.Second), 1, nil)
			if string(got) != "1" {
				err = fmt.Errorf("answer %q: %w", got, err)
			}
			answered <- err
		}()
		time.Sleep(time.Second)
		c.net.dropIf(nil)
		c.kill(leader.id)
		if err := <-answered; err != nil {
			t.Errorf("read across a leader change: %v", err)
		}

		for id, n := range c.nodes {
			if id != follower.id && !n.engine.closing.Load() {
				c.kill(id)
			}
		}

		time.Sleep(5 * time.Second)
		_, err = follower.engine.Query(timeoutCtx(time.Second), 1, nil)
		wantCode(t, err, wire.CodeNoLeader) // without a majority, the error is typed
		got, err := follower.engine.QueryStale(timeoutCtx(time.Second), 1, nil)
		if err != nil || string(got) != "1" {
			t.Errorf("stale read alone: %q, %v", got, err)
		}

		time.Sleep(200 * time.Millisecond)
		if got := follower.engine.bytes.Load(); got > 0 {
			t.Errorf("%d bytes wait for nobody", got)
		}
	})
}

// An old leader that was cut off never answers a linearizable read from what it holds.
func TestNoReadFromADeposedLeader(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3, 1)
		old := c.leader(1)
		c.net.isolate(old.id, true)
		if got, err := old.engine.Query(timeoutCtx(3*time.Second), 1, nil); err == nil {
			t.Errorf("read answered %q by a leader alone", got)
		}
	})
}

// An error of the machine's Query reaches only the caller of that query, and each read ends with
// its own context.
func TestQueryErrorFailsOnlyItsCaller(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 1)
		e := c.leader(1).engine
		if _, err := e.Query(timeoutCtx(time.Second), 1, []byte("fail")); err == nil || wire.CodeOf(err) != 0 {
			t.Errorf("machine's error came as %v", err)
		}
		if _, err := e.Query(timeoutCtx(time.Second), 1, nil); err != nil {
			t.Error(err)
		}
		ctx, cancel := context.WithCancel(context.Background())
		cancel()
		_, err := e.Query(ctx, 1, nil)
		wantCode(t, err, wire.CodeTimeout)
		_, err = e.Query(context.Background(), 7, nil)
		wantCode(t, err, wire.CodeUnknownGroup)
	})
}

// Waiters who gave up do not pile up.
func TestCancelledParkedReadsArePruned(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 1)
		e := c.leader(1).engine
		w, err := e.Watch(1)
		must(t, err)
		for range 1000 {
			wantCode(t, w.Wait(timeoutCtx(time.Millisecond), 1000), wire.CodeTimeout)
		}
		synctest.Wait()
		if got := len(e.lookup(1).apply.parked); got > 2*minPruneReads {
			t.Errorf("%d waiters parked, all of them gone", got)
		}
	})
}

// An answer to a round that is over serves no read.
func TestLateAnswerConfirmsNoRead(t *testing.T) {
	c := newCluster(t, 1, 1)
	h := newManualCluster(c)
	g := c.nodes[1].engine.lookup(1)
	h.lead(c.nodes[1])
	r := &read{caller: caller{done: make(chan outcome, 1)}, g: g}
	g.reads.waiting = append(g.reads.waiting, r)
	g.reads.startRound(g.core)
	first := g.reads.rounds[0].context
	for range 100 {
		g.reads.tick(g, 50)
	}
	if len(g.reads.rounds) != 0 || len(g.reads.waiting) != 1 {
		t.Fatal("an old round is not asked again")
	}

	g.reads.startRound(g.core)
	g.reads.handleReadIndex(g, raft.Read{Context: first, Index: 1})
	if len(g.reads.rounds) != 1 {
		t.Error("answered by an old round")
	}
}

// The engine may skip a read between its caller's cancellation and that caller's last check for an
// answer. That is no success.
func TestSkippedReadIsNotAnswered(t *testing.T) {
	c := newCluster(t, 1, 1)
	h := newManualCluster(c)
	h.lead(c.nodes[1])
	e := c.nodes[1].engine
	for _, op := range []operation{opQuery, opQueryStale} {
		r := request{group: 1, op: op}
		r.begin(e, nil)
		_ = r.local.cancel(1, nil)
		h.settle()
		if len(r.local.done) != 0 || e.bytes.Load() != 0 {
			t.Errorf("operation %d: %d answers, %d bytes reserved", op, len(r.local.done), e.bytes.Load())
		}
	}
}
