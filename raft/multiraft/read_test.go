package multiraft

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// Reads at every node see what was acknowledged before them; many of one turn share one read
// index round.
func TestReadsAreLinearizableAndBatched(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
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
	synctest.Test(t, func(t *testing.T) {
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
	synctest.Test(t, func(t *testing.T) {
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
	synctest.Test(t, func(t *testing.T) {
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
	synctest.Test(t, func(t *testing.T) {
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
	r := &read{done: make(chan outcome, 1), g: g}
	g.reads.waiting = append(g.reads.waiting, r)
	g.reads.startRound(g.core, g.w.turnBegan)
	first := g.reads.rounds[0].context
	for range 100 {
		g.reads.tick(g, 50)
	}
	if len(g.reads.rounds) != 0 || len(g.reads.waiting) != 1 {
		t.Fatal("an old round is not asked again")
	}

	g.reads.startRound(g.core, g.w.turnBegan)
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

// sleepingMachine takes as long for a query as the request says.
type sleepingMachine struct {
	echoMachine
	runs *atomic.Int64
}

func (m *sleepingMachine) Query(request []byte) ([]byte, error) {
	m.runs.Add(1)
	took, err := time.ParseDuration(string(request))
	time.Sleep(took)
	return request, err
}

type concurrentSleepingMachine struct{ sleepingMachine }

func (m *concurrentSleepingMachine) QueryConcurrent(request []byte) ([]byte, error) {
	return m.Query(request)
}

// scanningMachine takes every query that sleeps for a scan.
type scanningMachine struct{ concurrentSleepingMachine }

func (m *scanningMachine) QueryContext(_ context.Context, request []byte) ([]byte, error) {
	return m.Query(request)
}

func (m *scanningMachine) IsScan(request []byte) bool { return string(request) != "0s" }

func TestShortQueryDoesNotWaitForScans(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var runs atomic.Int64
		c := newCluster(t, 3, 1)
		c.machines = func(wire.NodeID, wire.GroupID) StateMachine {
			return &scanningMachine{concurrentSleepingMachine{sleepingMachine{runs: &runs}}}
		}
		c.startAll()
		leader := c.leader(1)
		follower := c.other(leader)

		const scans = 3 * maxConcurrentQueries
		results := make(chan error, scans)
		for range scans {
			go func() {
				_, err := follower.engine.QueryAt(timeoutCtx(time.Minute), leader.id, 1, []byte("1s"))
				results <- err
			}()
		}
		time.Sleep(300 * time.Millisecond)
		if n := runs.Load(); n != maxConcurrentScans {
			t.Errorf("%d scans are running", n)
		}
		if _, err := leader.engine.Query(timeoutCtx(300*time.Millisecond), 1, []byte("0s")); err != nil {
			t.Errorf("the short query: %v", err)
		}
		for range scans {
			if err := <-results; err != nil {
				t.Errorf("a scan: %v", err)
			}
		}
	})
}

// A long query makes its replica stuck, and outlasts forwardTimeout. Neither is a reason to begin
// it again elsewhere.
func TestLongQueryRunsOnce(t *testing.T) {
	request := []byte((forwardTimeout + time.Second).String())
	ways := map[string]func(ctx context.Context, leader, follower *node) ([]byte, error){
		"at the leader": func(ctx context.Context, leader, _ *node) ([]byte, error) {
			return leader.engine.Query(ctx, 1, request)
		},
		"at a follower": func(ctx context.Context, _, follower *node) ([]byte, error) {
			return follower.engine.Query(ctx, 1, request)
		},
		"forwarded": func(ctx context.Context, leader, follower *node) ([]byte, error) {
			return follower.engine.QueryAt(ctx, leader.id, 1, request)
		},
		"forwarded and stale": func(ctx context.Context, leader, follower *node) ([]byte, error) {
			result, err := follower.engine.ReadAt(ctx, leader.id, 1, request, true)
			return result.Value, err
		},
	}
	for name, query := range ways {
		for _, concurrent := range []bool{false, true} {
			synctest.Test(t, func(t *testing.T) {
				var runs atomic.Int64
				c := newCluster(t, 3, 1)
				c.machines = func(wire.NodeID, wire.GroupID) StateMachine {
					if concurrent {
						return &concurrentSleepingMachine{sleepingMachine{runs: &runs}}
					}
					return &sleepingMachine{runs: &runs}
				}
				c.startAll()
				leader := c.leader(1)
				before, _ := leader.engine.GroupStatus(1)

				answer, err := query(timeoutCtx(time.Minute), leader, c.other(leader))
				after, _ := leader.engine.GroupStatus(1)
				elections := after.Term - before.Term
				if err != nil || string(answer) != string(request) || runs.Load() != 1 || elections > 1 {
					t.Errorf("%s, concurrent %v: %q, %v, after %d runs and %d elections",
						name, concurrent, answer, err, runs.Load(), elections)
					time.Sleep(time.Minute) // until the machines have returned
				}
			})
		}
	}
}

// patientMachine works on a query until its context ends, and reports how long that took.
type patientMachine struct {
	echoMachine
	waited chan time.Duration
}

func (m *patientMachine) QueryConcurrent([]byte) ([]byte, error) { panic("QueryContext replaces it") }

func (m *patientMachine) QueryContext(ctx context.Context, _ []byte) ([]byte, error) {
	began := time.Now()
	<-ctx.Done()
	m.waited <- time.Since(began)
	return nil, ctx.Err()
}

func TestContextOfAForwardedQueryEndsAfter30Seconds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		waited := make(chan time.Duration, 1)
		c := newCluster(t, 3, 1)
		c.machines = func(wire.NodeID, wire.GroupID) StateMachine { return &patientMachine{waited: waited} }
		c.startAll()
		leader := c.leader(1)

		_, err := c.other(leader).engine.QueryAt(timeoutCtx(time.Hour), leader.id, 1, nil)
		wantCode(t, err, wire.CodeTimeout)
		if got := (<-waited).Round(time.Second); got != 30*time.Second {
			t.Errorf("the machine's context ended after %v", got)
		}
	})
}

// A query that only waits behind a long one still goes to the leader.
func TestQueryBehindALongOneFallsBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var runs atomic.Int64
		c := newCluster(t, 3, 1)
		c.machines = func(wire.NodeID, wire.GroupID) StateMachine { return &sleepingMachine{runs: &runs} }
		c.startAll()
		follower := c.other(c.leader(1)).engine
		go func() { _, _ = follower.Query(timeoutCtx(time.Minute), 1, []byte("10s")) }()
		time.Sleep(time.Second)
		_, err := follower.Query(timeoutCtx(5*time.Second), 1, []byte("0s"))
		time.Sleep(10 * time.Second)
		if err != nil || runs.Load() != 2 {
			t.Errorf("%v, after %d runs", err, runs.Load())
		}
	})
}
