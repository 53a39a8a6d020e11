package multiraft

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/testutil/leak"
	"flotilla/raft"
	"flotilla/raft/wire"
)

// Every call that comes before, during or after Close returns, with an error code that is true to
// its outcome.
func TestCloseMissesNobody(t *testing.T) {
	for _, how := range []string{"close", "kill"} {
		t.Run(how, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 3, 1, 2)
				c.net.delay = time.Millisecond
				c.startAll()
				leader := c.leader(1)
				var callers sync.WaitGroup
				var calls atomic.Int64
				var over atomic.Bool
				for range 20 {
					callers.Go(func() {
						for !over.Load() {
							_, err := leader.engine.Propose(context.Background(), 1, []byte("x"))
							wantNilOrCode(
								t,
								err,
								wire.CodeUnknownOutcome,
								wire.CodeStopped,
								wire.CodeNoLeader,
								wire.CodeNotLeader,
								wire.CodeNotApplied,
							)
							calls.Add(1)
							time.Sleep(time.Microsecond)
						}
					})
					callers.Go(func() {
						for !over.Load() {
							_, err := leader.engine.Query(context.Background(), 1, nil)
							wantNilOrCode(t, err, wire.CodeStopped)
							time.Sleep(time.Microsecond)
						}
					})
				}

				forever := make(chan error, 1)
				go func() {
					w, _ := leader.engine.Watch(2)
					forever <- w.Wait(context.Background(), 1<<40)
				}()
				time.Sleep(20 * time.Millisecond)
				stop(t, leader.engine, how)
				time.Sleep(time.Millisecond) // a thousand more calls by each caller
				over.Store(true)
				callers.Wait()
				wantCode(t, <-forever, wire.CodeStopped)
				if calls.Load() < 100 {
					t.Errorf("only %d calls", calls.Load())
				}
				if got := leader.engine.bytes.Load(); got != 0 {
					t.Errorf("%d bytes wait for nobody", got)
				}
			})
		})
	}
}

func stop(t *testing.T, e *Engine, how string) {
	t.Helper()
	if how == "kill" {
		e.Kill()
		return
	}
	if err := e.Close(timeoutCtx(5 * time.Second)); err != nil {
		t.Errorf("close: %v", err)
	}
}

func wantNilOrCode(t *testing.T, err error, codes ...wire.Code) {
	t.Helper()
	if err == nil {
		return
	}
	for _, code := range codes {
		if wire.CodeOf(err) == code {
			return
		}
	}
	t.Errorf("call ended with %v", err)
}

// Close hands the leaderships over and lets requests finish. Under a steady load nobody sees an
// unknown outcome, and the other nodes have a leader at once.
func TestCloseHandsOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1, 2, 3)
		c.net.delay = time.Millisecond
		heartbeat := 300 * time.Millisecond
		c.config = func(cfg *Config) { cfg.Heartbeat = heartbeat }
		started := time.Now()
		c.startAll()
		for _, g := range c.groups {
			mustPropose(t, c.leader(g).engine, g, "x")
		}

		leaving := c.leader(1)
		time.Sleep(heartbeat - time.Since(started)%heartbeat + time.Millisecond) // no tick is near
		began := time.Now()
		must(t, leaving.engine.Close(timeoutCtx(10*time.Second)))
		if took := time.Since(began); took > 50*time.Millisecond {
			t.Errorf("close took %v", took)
		}

		for _, g := range c.groups {
			if c.leader(g).id == leaving.id {
				t.Errorf("group %d is led by who left", g)
			}
		}
		if took := time.Since(began); took > 200*time.Millisecond {
			t.Errorf("leaderships moved after %v", took)
		}

		if err := leaving.engine.Close(context.Background()); err != nil { // idempotent
			t.Errorf("second close: %v", err)
		}
		leaving.engine.Kill()
		leaving.engine.Start() // too late: does nothing
		_, err := leaving.engine.Propose(context.Background(), 1, nil)
		wantCode(t, err, wire.CodeStopped)
		wantCode(t, leaving.engine.AddGroup(GroupConfig{ID: 9, Machine: &recordingMachine{}}), wire.CodeStopped)
	})
}

// A caller that found the engine open, and reaches a queue only after Close has closed it, is
// refused and not left waiting.
func TestRequestThatRacesWithCloseIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 1, 1)
		e := c.leader(1).engine
		w, err := e.Watch(1)
		must(t, err)
		e.Kill()
		e.closing.Store(false) // as the caller saw it
		_, err = e.Propose(context.Background(), 1, nil)
		wantCode(t, err, wire.CodeStopped)
		_, err = e.Query(context.Background(), 1, nil)
		wantCode(t, err, wire.CodeStopped)
		_, err = e.QueryStale(context.Background(), 1, nil)
		wantCode(t, err, wire.CodeStopped)
		wantCode(t, e.TransferLeader(context.Background(), 1, 2), wire.CodeStopped)
		wantCode(t, w.Wait(context.Background(), 1<<40), wire.CodeStopped)
		if got := e.bytes.Load(); got != 0 {
			t.Errorf("%d bytes wait for nobody", got)
		}
	})
}

// Close returns when it is called before Start, without a quorum, or with a context that has ended.
func TestCloseInOddStates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1)
		n := c.prepare(1)
		if err := n.engine.Close(context.Background()); err != nil {
			t.Errorf("before start: %v", err)
		}

		c.startAll()
		leader := c.leader(1)
		c.net.isolate(leader.id, true)
		lost := make(chan error, 1)
		go func() {
			_, err := leader.engine.Propose(context.Background(), 1, []byte("x"))
			lost <- err
		}()
		synctest.Wait()
		began := time.Now()
		if err := leader.engine.Close(context.Background()); err != nil {
			t.Errorf("without a quorum: %v", err)
		}

		if took := time.Since(began); took > 2*time.Second {
			t.Errorf("close without a quorum took %v", took)
		}
		wantCode(t, <-lost, wire.CodeUnknownOutcome)
		ended, cancel := context.WithCancel(context.Background())
		cancel()
		if err := c.other(leader).engine.Close(ended); err != nil {
			t.Errorf("with an ended context: %v", err)
		}
	})
}

// A hung disk does not keep Close for ever, and it says what is stuck.
func TestCloseWithHungDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 1, 1)
		n := c.leader(1)
		gate := make(chan struct{})
		defer close(gate)

		n.log.onCommit(func([]wire.LogUpdate) error {
			<-gate
			return nil
		})
		lost := make(chan error, 1)
		go func() {
			_, err := n.engine.Propose(context.Background(), 1, []byte("x"))
			lost <- err
		}()
		synctest.Wait()
		if err := n.engine.Close(timeoutCtx(time.Second)); !errors.Is(err, errStopped) {
			t.Errorf("close with a hung disk: %v", err)
		}
		wantCode(t, <-lost, wire.CodeUnknownOutcome)
	})
}

// Two hundred restarts in one process leave no goroutine behind. The test runs in real time,
// because it counts the goroutines of the whole process.
func TestRestartsLeaveNoGoroutine(t *testing.T) {
	c := newCluster(t, 1, 0, 1, 2)
	c.config = func(cfg *Config) { cfg.Heartbeat, cfg.ElectionTimeout = time.Millisecond, 3*time.Millisecond }
	before := leak.Running()
	for i := range 200 {
		c.start(1)
		e := c.nodes[1].engine
		if i%4 != 0 { // at any moment, also before there is a leader
			<-e.Ready()
		}
		if i%2 == 0 {
			e.Kill()
		} else if err := e.Close(context.Background()); err != nil {
			t.Fatal(err)
		}
	}
	before.CheckJoined(t)
}

// leaderOf is leader among some nodes only.
func (c *cluster) leaderOf(g wire.GroupID, among ...wire.NodeID) *node {
	var leader *node
	soon.Until(c.t, "one of the nodes leads", func() bool {
		for _, id := range among {
			if s, _ := c.nodes[id].engine.GroupStatus(g); s.Role == raft.Leader {
				leader = c.nodes[id]
				return true
			}
		}
		return false
	})
	return leader
}

// After a node says goodbye, the groups that it led hold elections without waiting for their
// timeouts. Other groups keep their leaders.
func TestGoodbyeOfALeaderStartsElectionsAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1, 2)
		c.net.delay = time.Millisecond
		c.startAll()
		leaving := c.leader(1)
		staying := c.other(leaving)
		c.leader(2)
		_ = leaving.engine.TransferLeader(timeoutCtx(time.Second), 2, staying.id)
		before, _ := c.leader(2).engine.GroupStatus(2)
		c.kill(leaving.id)
		began := time.Now()
		for _, n := range c.nodes {
			if n != leaving {
				n.engine.HandlePeer(leaving.id, wire.PeerGoodbye)
			}
		}

		c.leader(1)
		if took := time.Since(began); took > 600*time.Millisecond {
			t.Errorf("new leader after %v, the election timeout is 1s", took)
		}
		if after, _ := staying.engine.GroupStatus(2); after.Term != before.Term {
			t.Errorf("a group led elsewhere went from term %d to %d", before.Term, after.Term)
		}
	})
}
