package multiraft

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/util/budget"
	"flotilla/raft/wire"
)

// forwardFunc stands in for Transport.Forward. pass delivers the request as usual.
type forwardFunc func(request []byte, pass func() ([]byte, error)) ([]byte, error)

// tagCluster is a cluster whose forwards a test can intercept.
type tagCluster struct {
	*cluster
	mu   sync.Mutex
	next []forwardFunc // for the next forwarded requests, one each
	// members are the nodes with a replica, if some node has none.
	members []wire.NodeID
	mute    wire.NodeID // it answers no forwarded request
}

type tagTransport struct {
	Transport
	c *tagCluster
}

func (t tagTransport) Forward(ctx context.Context, to wire.NodeID, request []byte) ([]byte, error) {
	if to == t.c.mute {
		<-ctx.Done()
		return nil, errConnectionEnded
	}
	pass := func() ([]byte, error) { return t.Transport.Forward(ctx, to, request) }
	t.c.mu.Lock()
	var intercept forwardFunc
	if len(t.c.next) > 0 {
		intercept, t.c.next = t.c.next[0], t.c.next[1:]
	}
	t.c.mu.Unlock()
	if intercept == nil {
		return pass()
	}
	return intercept(request, pass)
}

// withTags lets a test intercept the forwards of c. None of its nodes may have started.
func withTags(c *cluster) *tagCluster {
	tagged := &tagCluster{cluster: c}
	configure := c.config
	c.config = func(cfg *Config) {
		if configure != nil {
			configure(cfg)
		}
		cfg.Transport = tagTransport{cfg.Transport, tagged}
	}
	return tagged
}

// startTagCluster returns a running cluster with group 1, that group's leader, and a follower.
func startTagCluster(t *testing.T, nodes int) (c *tagCluster, leader, origin *node) {
	c = withTags(newCluster(t, nodes, 1))
	c.startAll()
	leader = c.leader(1)
	return c, leader, c.other(leader)
}

func (c *tagCluster) intercept(next ...forwardFunc) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.next = next
}

// wantApplied checks that the machine at n has applied exactly these commands, once things are
// calm.
func (c *tagCluster) wantApplied(n *node, want ...string) {
	c.t.Helper()
	time.Sleep(5 * time.Second)
	var got []string
	for _, command := range n.machines[1].commands() {
		got = append(got, string(command.Data))
	}
	if !slices.Equal(got, want) {
		c.t.Errorf("node %d has applied %q, want %q", n.id, got, want)
	}
}

var errConnectionEnded = &wire.Error{Code: wire.CodeUnknownOutcome, Detail: "connection ended"}

// leaderFaults are what may happen to a forwarded command, which pass delivers. Each returns the
// error that its origin gets.
var leaderFaults = map[string]func(c *tagCluster, leader *node, pass func() ([]byte, error)) error{
	"dies after the commit": func(c *tagCluster, leader *node, pass func() ([]byte, error)) error {
		_, _ = pass()
		c.kill(leader.id)
		return errConnectionEnded
	},
	"dies after the append": func(c *tagCluster, leader *node, pass func() ([]byte, error)) error {
		c.net.dropIf(func(_, to wire.NodeID, _ *wire.Message) bool { return to == leader.id })
		go func() { _, _ = pass() }()
		time.Sleep(10 * time.Millisecond)
		c.kill(leader.id)
		return errConnectionEnded
	},
	"dies before the append": func(c *tagCluster, leader *node, _ func() ([]byte, error)) error {
		c.kill(leader.id)
		return errConnectionEnded
	},
	"is dead already": func(c *tagCluster, leader *node, _ func() ([]byte, error)) error {
		c.kill(leader.id)
		return &wire.Error{Code: wire.CodeUnreachable}
	},
	"goes out of service": func(_ *tagCluster, leader *node, _ func() ([]byte, error)) error {
		leader.engine.lookup(1).quarantine(errors.New("damage"))
		return &wire.Error{Code: wire.CodeQuarantined}
	},
	"stays, and the reply is lost": func(_ *tagCluster, _ *node, pass func() ([]byte, error)) error {
		_, _ = pass()
		return errConnectionEnded
	},
	"stays, and the request is lost": func(*tagCluster, *node, func() ([]byte, error)) error {
		return errConnectionEnded
	},
}

func TestProposalSurvivesItsLeader(t *testing.T) {
	for name, fault := range leaderFaults {
		for _, nodes := range []int{3, 5} {
			t.Run(fmt.Sprint(name, " among ", nodes), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c, leader, origin := startTagCluster(t, nodes)
					c.intercept(func(_ []byte, pass func() ([]byte, error)) ([]byte, error) {
						return nil, fault(c, leader, pass)
					})
					result := mustPropose(t, origin.engine, 1, "once")
					c.wantApplied(origin, "once")
					applied := origin.machines[1].commands()[0]
					if string(result.Value) != "1:once" || result.Index != applied.Index || result.Term != applied.Term {
						t.Errorf("the result is %+v, of %+v", result, applied)
					}
					if open := len(origin.engine.claims.open); open != 0 {
						t.Errorf("%d claims are left", open)
					}
				})
			})
		}
	}
}

// holdBack returns a forwardFunc that reports a lost connection, and keeps the request in held.
func holdBack(held *[]byte, meanwhile func()) forwardFunc {
	return func(request []byte, _ func() ([]byte, error)) ([]byte, error) {
		*held = request
		meanwhile()
		return nil, errConnectionEnded
	}
}

// The origin has proposed the command in a later term, and then the first leader leads again.
func TestLateRequestOfAnEarlierTermIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, leader, origin := startTagCluster(t, 3)
		var held []byte
		c.intercept(holdBack(&held, func() {
			must(t, leader.engine.TransferLeader(timeoutCtx(time.Minute), 1, origin.id))
		}))
		mustPropose(t, origin.engine, 1, "once")
		must(t, origin.engine.TransferLeader(timeoutCtx(time.Minute), 1, leader.id))

		_, err := c.leader(1).engine.HandleForward(timeoutCtx(time.Minute), origin.id, held)
		c.wantApplied(origin, "once")
		wantCode(t, err, wire.CodeNotLeader)
	})
}

func TestLateRequestIsRefusedAfterItsWithdrawal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, leader, origin := startTagCluster(t, 3)
		var held []byte
		c.intercept(holdBack(&held, func() {}))
		began := time.Now()
		mustPropose(t, origin.engine, 1, "once")
		if took := time.Since(began); took > 100*time.Millisecond {
			t.Errorf("it took %v, although the leader could be asked", took)
		}

		_, err := leader.engine.HandleForward(timeoutCtx(time.Minute), origin.id, held)
		c.wantApplied(origin, "once")
		wantCode(t, err, wire.CodeNotLeader)
	})
}

func TestRequestThatArrivesJustBeforeItsWithdrawalCounts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, leader, origin := startTagCluster(t, 3)
		var held []byte
		c.intercept(holdBack(&held, func() {}), func(_ []byte, pass func() ([]byte, error)) ([]byte, error) {
			// The reply to the withdrawal reaches the origin before the entries do.
			c.net.dropIf(func(_, to wire.NodeID, _ *wire.Message) bool { return to == origin.id })
			defer c.net.dropIf(nil)
			_, err := leader.engine.HandleForward(timeoutCtx(time.Minute), origin.id, held)
			must(t, err)
			return pass()
		})
		if result := mustPropose(t, origin.engine, 1, "once"); string(result.Value) != "1:once" {
			t.Errorf("the result is %q", result.Value)
		}
		c.wantApplied(origin, "once")
	})
}

func TestOutcomeStaysUnknownWithoutAWithdrawal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, leader, origin := startTagCluster(t, 3)
		var held, ignored []byte
		lose := holdBack(&ignored, func() {})
		c.intercept(append([]forwardFunc{holdBack(&held, func() {})}, slices.Repeat([]forwardFunc{lose}, maxRetries)...)...)
		_, err := origin.engine.Propose(timeoutCtx(time.Minute), 1, []byte("once"))
		wantCode(t, err, wire.CodeUnknownOutcome)

		_, err = leader.engine.HandleForward(timeoutCtx(time.Minute), origin.id, held)
		must(t, err)
		c.wantApplied(origin, "once")
	})
}

func TestOutcomeStaysUnknownAfterASnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := withTags(withSnapshots(newCluster(t, 3, 1), 4000))
		c.startAll()
		leader := c.leader(1)
		origin := c.other(leader)
		c.intercept(func(_ []byte, pass func() ([]byte, error)) ([]byte, error) {
			// Heartbeats pass. Without them the origin would give up for the loss of its leader.
			c.net.dropIf(func(_, to wire.NodeID, m *wire.Message) bool {
				return to == origin.id && m.Type == wire.MsgAppend
			})
			_, err := pass()
			must(t, err)
			for range 200 {
				mustPropose(t, leader.engine, 1, string(make([]byte, 1000)))
			}
			time.Sleep(5 * time.Second) // until the leader keeps no log for the origin
			mustPropose(t, leader.engine, 1, "last")
			c.net.dropIf(nil)
			time.Sleep(5 * time.Second)
			return nil, errConnectionEnded
		})
		_, err := origin.engine.Propose(timeoutCtx(time.Minute), 1, []byte("once"))
		wantCode(t, err, wire.CodeUnknownOutcome)
		if applied := len(leader.machines[1].commands()); applied != 202 {
			t.Errorf("%d commands were applied, want 202", applied)
		}
	})
}

func TestProposalDoesNotWaitForAnElectionThatCannotSucceed(t *testing.T) {
	for name, tc := range map[string]struct {
		lost   func(c *tagCluster, leader, origin *node) []wire.NodeID
		within time.Duration
	}{
		"the origin is cut off": {
			func(c *tagCluster, _, origin *node) []wire.NodeID {
				return []wire.NodeID{c.other(origin).id, c.other(c.other(origin)).id}
			},
			0,
		},
		// The origin takes up to two election timeouts to miss its leader.
		"only its link to the leader is": {
			func(_ *tagCluster, leader, _ *node) []wire.NodeID { return []wire.NodeID{leader.id} },
			(2+lostLeaderElections)*time.Second + 200*time.Millisecond,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, leader, origin := startTagCluster(t, 3)
				var held []byte
				c.intercept(holdBack(&held, func() {
					lost := tc.lost(c, leader, origin)
					c.net.dropIf(func(from, to wire.NodeID, _ *wire.Message) bool {
						return (from == origin.id && slices.Contains(lost, to)) ||
							(to == origin.id && slices.Contains(lost, from))
					})
					for _, id := range lost {
						origin.engine.HandlePeer(id, wire.PeerDown)
					}
				}))
				began := time.Now()
				_, err := origin.engine.Propose(timeoutCtx(time.Minute), 1, []byte("x"))
				wantCode(t, err, wire.CodeUnknownOutcome)
				if took := time.Since(began); took > tc.within {
					t.Errorf("it took %v, want %v at most", took, tc.within)
				}

				time.Sleep(5 * time.Second)
				began = time.Now()
				_, err = origin.engine.Propose(timeoutCtx(time.Minute), 1, []byte("y"))
				wantCode(t, err, wire.CodeNoLeader)
				if took := time.Since(began); took > 0 {
					t.Errorf("a later proposal took %v to fail", took)
				}
			})
		})
	}
}

// A busy machine may take more than an election timeout for one write to its log.
func TestProposalOutlastsASlowWriteAtItsOriginButNoHungDisk(t *testing.T) {
	for name, c := range map[string]struct {
		stall time.Duration
		want  wire.Code
	}{
		"slow": {stall: 3 * time.Second},
		"hung": {stall: 20 * time.Second, want: wire.CodeUnknownOutcome},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster, leader, origin := startTagCluster(t, 3)
				began := time.Now()
				recovery := began.Add(c.stall)
				origin.log.onCommit(func([]wire.LogUpdate) error {
					time.Sleep(time.Until(recovery))
					return nil
				})
				cluster.intercept(func(_ []byte, pass func() ([]byte, error)) ([]byte, error) {
					_, _ = pass()
					time.Sleep(1500 * time.Millisecond)
					cluster.kill(leader.id)
					return nil, errConnectionEnded
				})

				_, err := origin.engine.Propose(timeoutCtx(time.Minute), 1, []byte("once"))
				switch took := time.Since(began); {
				case c.want == 0:
					must(t, err)
				case wire.CodeOf(err) != c.want || took > (slowWriteElections+1)*time.Second:
					t.Errorf("got %v after %v", err, took)
				}
				time.Sleep(time.Until(recovery))
				cluster.wantApplied(origin, "once")
			})
		})
	}
}

func TestDeadlineDuringAnElectionTellsWhatIsKnown(t *testing.T) {
	for _, code := range []wire.Code{wire.CodeUnknownOutcome, wire.CodeUnreachable} {
		synctest.Test(t, func(t *testing.T) {
			c, leader, origin := startTagCluster(t, 3)
			c.intercept(func([]byte, func() ([]byte, error)) ([]byte, error) {
				c.kill(leader.id)
				return nil, &wire.Error{Code: code}
			})
			_, err := origin.engine.Propose(timeoutCtx(50*time.Millisecond), 1, []byte("x"))
			wantCode(t, err, code)
			if !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("%v does not name the deadline", err)
			}
			c.wantApplied(origin)
		})
	}
}

// The replica has never had a leader, so the proposal cannot wait for one, and follows the
// refusals.
func TestRequestThatCannotWaitStaysAnAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := withTags(newCluster(t, 3, 1))
		e := c.prepare(1).engine
		r := &request{e: e, group: 1, g: e.lookup(1), op: opPropose, forwardTo: 2}
		if req, ready := r.forwardRequest(nil); !ready || req.tag != (tag{}) || r.stage != attempting {
			t.Errorf("ready is %v, with the tag %v, in stage %d", ready, req.tag, r.stage)
		}
	})
}

// The leader is deposed with a command in its log, and the next leader's entries are slow to come.
func TestOwnProposalOfADeposedLeaderOutlastsASlowSuccessor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, leader, _ := startTagCluster(t, 3)
		began := time.Now()
		c.net.dropIf(func(from, to wire.NodeID, m *wire.Message) bool {
			if time.Since(began) < 2500*time.Millisecond {
				return from == leader.id || (to == leader.id && m.Type != wire.MsgVote)
			}
			return time.Since(began) < 7*time.Second && to == leader.id && m.Type == wire.MsgAppend
		})
		mustPropose(t, leader.engine, 1, "once")
		c.wantApplied(leader, "once")
	})
}

func TestCommandsThatWaitForAnElectionAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, leader, origin := startTagCluster(t, 3)
		c.kill(leader.id)
		var refused atomic.Int64
		var callers sync.WaitGroup
		command := make([]byte, 1<<20)
		waiting, giveUp := context.WithCancel(t.Context())
		for range 20 {
			callers.Go(func() {
				_, _ = origin.engine.Propose(waiting, 1, command)
				refused.Add(oneIf(waiting.Err() == nil))
			})
			synctest.Wait()
		}
		giveUp()
		callers.Wait()
		// Each was admitted for its first try, so they may take the group's room twice.
		if fit := int64(2*defaultGroupBytes>>20 - 1); refused.Load() != 20-fit {
			t.Errorf("%d of 20 commands were refused, although %d fit", refused.Load(), fit)
		}
	})
}

func TestResultFromTheOwnLogIsChargedToTheCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _, origin := startTagCluster(t, 3)
		c.intercept(func(_ []byte, pass func() ([]byte, error)) ([]byte, error) {
			_, _ = pass()
			return nil, errConnectionEnded
		})
		memory := budget.New(1 << 30).Account().Reservation()
		ctx := budget.With(timeoutCtx(time.Minute), memory)
		result, err := origin.engine.Propose(ctx, 1, make([]byte, minCountedResultBytes))
		must(t, err)
		if memory.Size() != int64(len(result.Value)) {
			t.Errorf("%d bytes are charged for a result of %d", memory.Size(), len(result.Value))
		}
	})
}

func TestWithdrawalsCoverTheEarlierIdsOfOneProcess(t *testing.T) {
	const one, other = 1 << 40, 1 << 50
	list := withdrawals{}.with(one + 5).with(other + 7).with(one + 9).with(one + 2)
	for id, want := range map[uint64]bool{one: true, one + 9: true, one + 10: false, other + 7: true, other + 8: false} {
		if list.contains(id) != want {
			t.Errorf("%v contains %d: %v", list, id, !want)
		}
	}
	if len(list) != 2 {
		t.Errorf("%v has more than one id for each process", list)
	}
}
