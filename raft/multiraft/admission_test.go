package multiraft

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/raft/wire"
)

const largeCommand = 1 << 20

// startSlowCluster starts a cluster whose groups have room for one large command, and whose
// machines take 10 ms for a batch. It returns the nodes by their roles.
func startSlowCluster(t *testing.T) (*tagCluster, map[string]*node) {
	c := newCluster(t, 3, 1)
	c.config = func(cfg *Config) { cfg.GroupBytes = 2 * largeCommand }
	tagged := withTags(c)
	leader, outsider := startWithOutsider(tagged)
	follower, _ := tagged.followers(leader)
	leader.machines[1].onApply = func([]Command) error {
		time.Sleep(10 * time.Millisecond)
		return nil
	}
	return tagged, map[string]*node{"leader": leader, "follower": follower, "outsider": outsider}
}

func TestWaitingCommandsAreLetInByTheirOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, seats := startSlowCluster(t)
		e := seats["leader"].engine
		var callers sync.WaitGroup
		var indexes [8]wire.Index
		command := make([]byte, largeCommand)
		for i := range indexes {
			callers.Go(func() {
				result, err := e.ProposeQueued(timeoutCtx(time.Minute), 1, command)
				indexes[i] = result.Index
				if err != nil {
					t.Error(err)
				}
			})
			synctest.Wait()
		}

		_, err := e.Propose(timeoutCtx(time.Minute), 1, command[:maxPassingBytes])
		wantCode(t, err, wire.CodeOverloaded)
		small := mustPropose(t, e, 1, "small")
		callers.Wait()
		for i := 1; i < len(indexes); i++ {
			if indexes[i] <= indexes[i-1] || small.Index > indexes[2] {
				t.Fatalf("the commands got the entries %v, and the small one %d", indexes, small.Index)
			}
		}
	})
}

// Twelve commands are more than fit the way to the leader, and its group takes one at a time.
func TestWaitingCommandIsSentOnce(t *testing.T) {
	for _, seat := range []string{"follower", "outsider"} {
		synctest.Test(t, func(t *testing.T) {
			_, seats := startSlowCluster(t)
			origin, command := seats[seat], make([]byte, largeCommand)
			before := origin.transport.mu.forwards
			var callers sync.WaitGroup
			for range 12 {
				callers.Go(func() {
					if _, err := origin.engine.ProposeQueued(timeoutCtx(time.Minute), 1, command); err != nil {
						t.Error(err)
					}
				})
			}
			synctest.Wait()
			if waiting := origin.engine.bytes.Load(); waiting > peerBytes {
				t.Errorf("%d bytes are under way from the %s", waiting, seat)
			}
			callers.Wait()
			if sent := origin.transport.mu.forwards - before; sent != 12 {
				t.Errorf("the %s has sent %d requests", seat, sent)
			}
			wantNothingHeld(t, origin)
			wantNothingHeld(t, seats["leader"])
		})
	}
}

func TestRefusedCommandIsNotCopied(t *testing.T) {
	for _, seat := range []string{"leader", "follower", "outsider"} {
		synctest.Test(t, func(t *testing.T) {
			_, seats := startSlowCluster(t)
			command := make([]byte, largeCommand)
			var waits []func() (Result, error)
			submit := func(commands int) {
				for range commands {
					waits = append(waits, seats[seat].engine.Submit(timeoutCtx(time.Minute), 1, command))
				}
				synctest.Wait()
			}
			submit(8)
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			submit(200)
			runtime.ReadMemStats(&after)
			// Other tests may allocate meanwhile.
			if allocated := after.TotalAlloc - before.TotalAlloc; allocated > 100*largeCommand {
				t.Errorf("200 refusals at the %s have allocated %d bytes", seat, allocated)
			}
			for i, wait := range waits {
				if _, err := wait(); i >= 8 {
					wantCode(t, err, wire.CodeOverloaded)
				}
			}
		})
	}
}

func TestWaiterThatLeavesHoldsNothing(t *testing.T) {
	for _, want := range []wire.Code{wire.CodeOverloaded, wire.CodeStopped} {
		t.Run(fmt.Sprint(want), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, seats := startSlowCluster(t)
				leader, command := seats["leader"], make([]byte, largeCommand)
				c.net.dropIf(func(_, _ wire.NodeID, m *wire.Message) bool { return m.Type == wire.MsgAppend })
				wait := leader.engine.Submit(timeoutCtx(time.Minute), 1, command)
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				if want == wire.CodeStopped {
					time.AfterFunc(time.Millisecond, leader.engine.Kill)
				} else {
					time.AfterFunc(time.Millisecond, cancel)
				}

				_, err := leader.engine.ProposeQueued(ctx, 1, command)
				wantCode(t, err, want)
				if want == wire.CodeOverloaded && !errors.Is(err, context.Canceled) {
					t.Errorf("%v does not name the end of its context", err)
				}
				c.net.dropIf(nil)
				_, _ = wait()
				if bytes, waiters := leader.engine.bytes.Load(), leader.engine.admission.waiters.Load(); bytes+waiters != 0 {
					t.Errorf("%d bytes and %d waiters are left", bytes, waiters)
				}
			})
		})
	}
}

func TestNodesRoomGoesToTheOldestWaiter(t *testing.T) {
	e := &Engine{cfg: Config{GroupBytes: 800_000, NodeBytes: 800_000}}
	a := &e.admission
	a.e = e
	var groups [4]byteCount
	var order []int
	a.reserve(&groups[0], 800_000, forNew)
	for _, g := range []int{2, 1, 2} {
		w := &roomWaiter{backlog: &groups[g], cost: 700_000}
		w.callback = func(outcome) { order = append(order, g) }
		a.enqueue(w)
	}

	a.release(&groups[0], 400_000)
	if a.reserveInOrder(&groups[3], 400_000, false) != inNode {
		t.Error("a large command has taken the room that a waiter needs")
	}
	a.release(&groups[0], 400_000)
	a.release(&groups[2], 700_000)
	a.release(&groups[1], 700_000)
	if fmt.Sprint(order) != "[2 1 2]" {
		t.Errorf("the groups were let in as %v", order)
	}
}

func TestWaitersLeaveRoomForTheLeadersOwnCommands(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, seats := startSlowCluster(t)
		leader, command := seats["leader"].engine, make([]byte, maxPassingBytes-commandOverhead)
		var callers sync.WaitGroup
		defer callers.Wait()
		for range 60 {
			callers.Go(func() { _, _ = seats["follower"].engine.Propose(timeoutCtx(time.Minute), 1, command) })
		}
		synctest.Wait()
		if leader.admission.waiters.Load() == 0 {
			t.Fatal("no command waits")
		}
		callers.Go(func() {
			if _, err := leader.Barrier(timeoutCtx(time.Minute), 1); err != nil {
				t.Error(err)
			}
		})
		mustPropose(t, leader, 1, "small")
	})
}

func TestFullNodeStillAsksForAnOutcome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, seats := startSlowCluster(t)
		e := seats["outsider"].engine
		c.intercept(func(request []byte, pass func() ([]byte, error)) ([]byte, error) {
			e.bytes.Add(e.nodeCapacity())
			return loseReply(request, pass)
		})
		mustPropose(t, e, 1, "once")
	})
}
