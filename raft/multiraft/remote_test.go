package multiraft

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/util/pipeline"
	"flotilla/raft/wire"
)

func (t tagTransport) OtherMembers(wire.GroupID) []wire.NodeID { return slices.Clone(t.c.members) }

// startWithOutsider starts c, which has three nodes, and a fourth without a replica. That origin
// has made one write, and so knows the leader.
func startWithOutsider(c *tagCluster) (leader, origin *node) {
	c.members = []wire.NodeID{1, 2, 3}
	c.startAll()
	leader = c.leader(1)
	origin = &node{id: 4, log: newMemLog()}
	c.nodes[origin.id] = origin
	c.start(origin.id)
	mustPropose(c.t, origin.engine, 1, "first")
	return leader, origin
}

func (c *tagCluster) followers(leader *node) (a, b *node) {
	return c.nodes[leader.id%3+1], c.nodes[(leader.id+1)%3+1]
}

func wantNothingHeld(t *testing.T, n *node) {
	t.Helper()
	time.Sleep(time.Minute)
	e := n.engine
	e.remotes.mu.Lock()
	defer e.remotes.mu.Unlock()
	e.claims.mu.Lock()
	defer e.claims.mu.Unlock()
	if e.bytes.Load() != 0 || len(e.remotes.byID) != 0 || e.claims.kept.bytes != 0 || len(e.claims.kept.byGroup) != 0 {
		t.Errorf("node %d holds %d bytes of requests, %d remote groups and %d bytes of results",
			n.id, e.bytes.Load(), len(e.remotes.byID), e.claims.kept.bytes)
	}
}

func TestRemoteProposalSurvivesItsLeader(t *testing.T) {
	for name, fault := range leaderFaults {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := withTags(newCluster(t, 3, 1))
				leader, origin := startWithOutsider(c)
				c.intercept(func(_ []byte, pass func() ([]byte, error)) ([]byte, error) {
					return nil, fault(c, leader, pass)
				})
				result := mustPropose(t, origin.engine, 1, "once")
				follower, _ := c.followers(leader)
				c.wantApplied(follower, "first", "once")
				applied := follower.machines[1].commands()[1]
				if string(result.Value) != "2:once" || result.Index != applied.Index || result.Term != applied.Term {
					t.Errorf("the result is %+v, of %+v", result, applied)
				}
				wantNothingHeld(t, origin)
				wantNothingHeld(t, follower)
			})
		})
	}
}

func TestRemoteProposalNeedsNoFollower(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, origin := startWithOutsider(withTags(newCluster(t, 3, 1)))
		before := origin.transport.mu.forwards
		for range 20 {
			time.Sleep(time.Second)
			mustPropose(t, origin.engine, 1, "x")
		}
		if sent := origin.transport.mu.forwards - before; sent != 20 {
			t.Errorf("20 commands took %d requests", sent)
		}
	})
}

func loseReply(_ []byte, pass func() ([]byte, error)) ([]byte, error) {
	_, _ = pass()
	return nil, errConnectionEnded
}

// A leader whose machine hangs hands over, and never answers what it has accepted.
func TestRemoteProposalOutlastsAHungLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := withTags(newCluster(t, 3, 1))
		leader, origin := startWithOutsider(c)
		release := make(chan struct{})
		defer close(release)
		leader.machines[1].onApply = func([]Command) error {
			<-release
			return nil
		}
		began := time.Now()
		if result := mustPropose(t, origin.engine, 1, "once"); string(result.Value) != "2:once" {
			t.Errorf("the result is %q", result.Value)
		}
		if took := time.Since(began); took > 7*time.Second {
			t.Errorf("it took %v", took)
		}
	})
}

// On a thin path a command may take long to arrive. To withdraw it would begin that again.
func TestRemoteProposalWaitsForALeaderThatLeads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := withTags(newCluster(t, 3, 1))
		_, origin := startWithOutsider(c)
		c.intercept(func(_ []byte, pass func() ([]byte, error)) ([]byte, error) {
			time.Sleep(15 * time.Second)
			reply, err := pass()
			must(t, err)
			return reply, err
		})
		mustPropose(t, origin.engine, 1, "slow")
	})
}

// The followers are asked first, and the leader only if none can tell.
func TestLateRemoteRequestIsRefusedAfterItsWithdrawal(t *testing.T) {
	for _, members := range []string{"all", "the leader"} {
		synctest.Test(t, func(t *testing.T) {
			c := withTags(newCluster(t, 3, 1))
			leader, origin := startWithOutsider(c)
			if members == "the leader" {
				c.members = []wire.NodeID{leader.id}
			}
			var held []byte
			c.intercept(holdBack(&held, func() {}))
			mustPropose(t, origin.engine, 1, "once")
			_, err := leader.engine.HandleForward(timeoutCtx(time.Minute), origin.id, held)
			c.wantApplied(leader, "first", "once")
			wantCode(t, err, wire.CodeNotLeader)
		})
	}
}

// The command is applied, and the only replica that is asked has lost its result.
func TestOutcomeStaysUnknownIfTheResultsAreIncomplete(t *testing.T) {
	flood := func(c *tagCluster, e *Engine, commands, size int) {
		for range commands {
			mustPropose(c.t, e, 1, string(make([]byte, size)))
		}
	}
	for name, forget := range map[string]func(c *tagCluster, leader, asked, origin *node){
		"expired": func(*tagCluster, *node, *node, *node) { time.Sleep((keepResultElections + 1) * time.Second) },
		"restarted": func(c *tagCluster, leader, asked, _ *node) {
			flood(c, leader.engine, 20, 1000)
			time.Sleep(time.Second)
			c.kill(asked.id)
			c.start(asked.id)
			time.Sleep(time.Second)
		},
		"snapshot": func(c *tagCluster, leader, _, _ *node) {
			flood(c, leader.engine, 200, 1000)
			time.Sleep(5 * time.Second) // until the leader keeps no log for the follower
			flood(c, leader.engine, 1, 1)
			c.net.dropIf(nil)
			time.Sleep(5 * time.Second)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := withTags(withSnapshots(newCluster(t, 3, 1), 4000))
				leader, origin := startWithOutsider(c)
				asked, _ := c.followers(leader)
				c.members = []wire.NodeID{asked.id}
				c.intercept(func(_ []byte, pass func() ([]byte, error)) ([]byte, error) {
					if name == "snapshot" {
						c.net.dropIf(func(_, to wire.NodeID, m *wire.Message) bool {
							return to == asked.id && m.Type == wire.MsgAppend
						})
					}
					_, err := pass()
					must(t, err)
					forget(c, leader, asked, origin)
					c.cutLink(origin.id, leader.id)
					time.AfterFunc(50*time.Millisecond, func() { c.net.isolate(origin.id, false) })
					return nil, errConnectionEnded
				})

				result, err := origin.engine.Propose(timeoutCtx(time.Minute), 1, []byte("once"))
				if err != nil {
					wantCode(t, err, wire.CodeUnknownOutcome)
				} else if string(result.Value) != "2:once" { // the leader has told it
					t.Errorf("the result is %q", result.Value)
				}
				isOnce := func(c Command) bool { return string(c.Data) == "once" }
				commands := leader.machines[1].commands()
				if slices.ContainsFunc(commands[slices.IndexFunc(commands, isOnce)+1:], isOnce) {
					t.Error("the command was applied twice")
				}
			})
		})
	}
}

func (c *tagCluster) cutLink(a, b wire.NodeID) {
	c.net.mu.Lock()
	defer c.net.mu.Unlock()
	c.net.mu.cut[[2]wire.NodeID{a, b}] = true
}

func TestKeptResultsAreBoundedAndSpareAQuietGroup(t *testing.T) {
	e := &Engine{}
	e.claims.init(0)
	kept, busy, quiet := &e.claims.kept, &group{id: 1, e: e}, &group{id: 2, e: e}
	find := func(g *group, index wire.Index) verdict {
		v, _ := kept.find(&claim{id: remoteBit | uint64(index), term: 1, g: g, minIndex: index - 1})
		return v
	}
	add := func(g *group, index wire.Index, value []byte) {
		kept.add(g, remoteBit|uint64(index), Result{Index: index, Term: 1, Value: value})
	}

	add(quiet, 1, nil)
	add(quiet, 2, make([]byte, maxKeptValueBytes+1))
	value := make([]byte, 1<<20)
	for index := range wire.Index(40) {
		add(busy, index+1, value)
		if kept.bytes > maxKeptResultBytes {
			t.Fatalf("%d bytes are kept", kept.bytes)
		}
	}
	got := []verdict{find(quiet, 1), find(quiet, 2), find(quiet, 3), find(busy, 1), find(busy, 40)}
	if want := []verdict{wasApplied, forgotten, undecided, forgotten, wasApplied}; !slices.Equal(got, want) {
		t.Errorf("the verdicts are %v, want %v", got, want)
	}
}

func TestRemoteProposalFailsSoonWithoutAMajority(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := withTags(newCluster(t, 3, 1))
		leader, origin := startWithOutsider(c)
		survivor, other := c.followers(leader)
		for _, lost := range []*node{leader, other} {
			c.kill(lost.id)
			survivor.engine.HandlePeer(lost.id, wire.PeerDown)
		}
		time.Sleep(3 * time.Second)
		began := time.Now()
		for _, want := range []wire.Code{wire.CodeUnreachable, wire.CodeNoLeader} {
			_, err := origin.engine.Propose(timeoutCtx(time.Minute), 1, []byte("x"))
			wantCode(t, err, want)
		}
		if took := time.Since(began); took > 0 {
			t.Errorf("it took %v", took)
		}
		wantNothingHeld(t, origin)
	})
}

func TestProposalGoesOnWithoutItsReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, leader, origin := startTagCluster(t, 3)
		_, other := c.followers(leader)
		c.members = []wire.NodeID{leader.id, other.id}
		c.intercept(func([]byte, func() ([]byte, error)) ([]byte, error) {
			origin.engine.lookup(1).quarantine(errors.New("damage"))
			return nil, &wire.Error{Code: wire.CodeUnreachable}
		})
		mustPropose(t, origin.engine, 1, "once")
		c.wantApplied(leader, "once")
	})
}

// submitAll submits commands in a pipeline, one each millisecond, and calls meanwhile in the
// middle. It returns the commands once all have succeeded.
func submitAll(t *testing.T, e *Engine, meanwhile func()) (commands []string) {
	var pipelines pipeline.Pipelines
	failures := make(chan error, 100)
	for i := range cap(failures) {
		if i == 30 {
			meanwhile()
		}
		member := pipelines.Join(1)
		commands = append(commands, fmt.Sprint(i))
		wait := e.Submit(pipeline.With(timeoutCtx(time.Minute), member), 1, []byte(commands[i]))
		go func() {
			defer member.Leave()
			_, err := wait()
			failures <- err
		}()
		time.Sleep(time.Millisecond)
	}
	for range commands {
		must(t, <-failures)
	}
	return commands
}

func TestPipelineKeepsItsOrderWhenTheLeaderChanges(t *testing.T) {
	for _, seat := range []string{"leader", "successor", "follower", "outsider"} {
		for _, change := range []string{"hand-over", "crash", "stop"} {
			if seat == "leader" && change != "hand-over" {
				continue
			}
			t.Run(seat+" at a "+change, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := withTags(newCluster(t, 3, 1))
					c.net.delay = 3 * time.Millisecond
					leader, outsider := startWithOutsider(c)
					successor, follower := c.followers(leader)
					seats := map[string]*node{
						"leader": leader, "successor": successor, "follower": follower, "outsider": outsider,
					}
					commands := submitAll(t, seats[seat].engine, func() {
						switch change {
						case "hand-over":
							go func() { _ = leader.engine.TransferLeader(context.Background(), 1, successor.id) }()
						case "stop":
							go func() { _ = leader.engine.Close(context.Background()) }()
						default:
							c.kill(leader.id)
						}
					})
					c.wantApplied(follower, slices.Insert(commands, 0, "first")...)
				})
			})
		}
	}
}

func TestUnknownOutcomeNamesTheSnapshot(t *testing.T) {
	e := &Engine{}
	e.claims.init(0)
	g := &group{e: e}
	r := &request{e: e, g: g}
	r.setback, r.claim = errConnectionEnded, e.claims.add(g, 1, nil)
	e.claims.skip(g, 7)
	r.giveUp(nil)
	if !strings.Contains(r.out.err.Error(), "snapshot") {
		t.Errorf("the error is %v", r.out.err)
	}
}

func TestProposalGoesOnIfItsReplicaFailsDuringAnElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, leader, origin := startTagCluster(t, 5)
		c.members = []wire.NodeID{1, 2, 3, 4, 5}
		c.kill(leader.id)
		time.AfterFunc(250*time.Millisecond, func() { origin.engine.lookup(1).quarantine(errors.New("damage")) })
		mustPropose(t, origin.engine, 1, "once")
	})
}

func TestMuteMemberIsPassedOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := withTags(newCluster(t, 3, 1))
		leader, origin := startWithOutsider(c)
		mute, _ := c.followers(leader)
		c.members = []wire.NodeID{mute.id, leader.id}
		time.Sleep((rememberLeaderElections + 1) * time.Second)
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		_, err := origin.engine.Propose(ended, 1, nil)
		wantCode(t, err, wire.CodeTimeout)

		c.mute = mute.id
		mustPropose(t, origin.engine, 1, "once")
	})
}

// The second command may be applied, so the first must not follow it.
func TestCommandIsNotSentAgainBehindAnUnknownOutcome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := withTags(newCluster(t, 3, 1))
		leader, origin := startWithOutsider(c)
		successor, _ := c.followers(leader)
		var pipelines pipeline.Pipelines
		first, second := pipelines.Join(1), pipelines.Join(1)
		impatient, giveUp := context.WithCancel(t.Context())
		waitForSecond := origin.engine.Submit(pipeline.With(impatient, second), 1, []byte("second"))
		var held []byte
		c.intercept(holdBack(&held, func() {
			first.PassTurn()
			_, err := waitForSecond()
			wantCode(t, err, wire.CodeUnknownOutcome)
			second.Leave()
			must(t, leader.engine.TransferLeader(timeoutCtx(time.Minute), 1, successor.id))
		}), func(request []byte, pass func() ([]byte, error)) ([]byte, error) {
			defer giveUp()
			return loseReply(request, pass)
		})
		_, err := origin.engine.Propose(pipeline.With(timeoutCtx(time.Minute), first), 1, []byte("late"))
		wantCode(t, err, wire.CodeNotApplied)
		c.wantApplied(successor, "first", "second")
	})
}

// A leader that stops has two election timeouts to hand over, and needs more than one if its first
// try is lost. It refuses commands meanwhile.
func TestRemoteProposalOutlastsASlowHandOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := withTags(newCluster(t, 3, 1))
		leader, origin := startWithOutsider(c)
		began := time.Now()
		c.net.dropIf(func(_, _ wire.NodeID, m *wire.Message) bool {
			return m.Type == wire.MsgTimeoutNow && time.Since(began) < 1500*time.Millisecond
		})
		go func() { _ = leader.engine.Close(context.Background()) }()
		time.Sleep(time.Millisecond)
		mustPropose(t, origin.engine, 1, "once")
	})
}

// addLearner makes n a member of group 1, and returns a function that creates its replica. As in a
// cluster, that comes after the change.
func addLearner(t *testing.T, leader, n *node) (create func()) {
	must(t, leader.engine.Change(timeoutCtx(time.Second), 1, wire.OneChange(wire.ChangeAddLearner, n.id)))
	s, _ := leader.engine.GroupStatus(1)
	return func() {
		n.machines[1] = &recordingMachine{}
		cfg := GroupConfig{ID: 1, Machine: n.machines[1], Since: s.Applied}
		origin := wire.Membership{Voters: []wire.NodeID{1, 2, 3}}
		must(t, n.engine.CreateGroup(timeoutCtx(time.Second), cfg, origin))
	}
}

func TestPipelineGoesOnWhenItsNodeGainsAReplica(t *testing.T) {
	for _, delay := range []time.Duration{0, 3 * time.Millisecond} {
		t.Run(delay.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := withTags(newCluster(t, 3, 1))
				c.net.delay = delay
				leader, origin := startWithOutsider(c)
				commands := submitAll(t, origin.engine, addLearner(t, leader, origin))
				c.wantApplied(origin, slices.Insert(commands, 0, "first")...)
			})
		})
	}
}

func TestAddedReplicaWaitsOnlyBrieflyForItsFirstLeader(t *testing.T) {
	for name, tc := range map[string]struct {
		disconnected []wire.NodeID
		within       time.Duration
	}{
		"its peers are silent":       {nil, lostLeaderElections*time.Second + 200*time.Millisecond},
		"its peers are disconnected": {[]wire.NodeID{1, 2}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := withTags(newCluster(t, 3, 1))
				leader, origin := startWithOutsider(c)
				create := addLearner(t, leader, origin)
				c.net.isolate(origin.id, true)
				create()
				for _, id := range tc.disconnected {
					origin.engine.HandlePeer(id, wire.PeerDown)
				}

				for _, within := range []time.Duration{tc.within, 0} {
					began := time.Now()
					_, err := origin.engine.Propose(timeoutCtx(time.Minute), 1, []byte("x"))
					wantCode(t, err, wire.CodeNoLeader)
					took := time.Since(began)
					if took > within {
						t.Errorf("it took %v, want %v at most", took, within)
					}
				}
			})
		})
	}
}

func TestAddedReplicaWaitsForItsLeaderAfterMostFoundersHaveLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := withTags(newCluster(t, 3, 1))
		leader, origin := startWithOutsider(c)
		a, b := c.followers(leader)
		for _, founder := range []*node{a, b} {
			removal := wire.OneChange(wire.ChangeRemove, founder.id)
			must(t, leader.engine.Change(timeoutCtx(time.Second), 1, removal))
			c.net.isolate(founder.id, true)
			origin.engine.HandlePeer(founder.id, wire.PeerDown)
		}
		c.members = []wire.NodeID{leader.id}

		create := addLearner(t, leader, origin)
		c.net.isolate(origin.id, true)
		create()
		time.AfterFunc(300*time.Millisecond, func() { c.net.isolate(origin.id, false) })
		_, err := origin.engine.Propose(timeoutCtx(time.Minute), 1, []byte("x"))
		must(t, err)
		c.wantApplied(origin, "first", "x")
	})
}

func TestAddedReplicaWithoutALeaderRefusesAnotherNodeAtOnce(t *testing.T) {
	for name, question := range map[string]forwardRequest{
		"locate":  {group: 1, op: opLocate},
		"outcome": {group: 1, op: opOutcome, data: appendMinIndex(nil, 100), tag: tag{id: remoteBit | 1, term: 1}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := withTags(newCluster(t, 3, 1))
				leader, added := startWithOutsider(c)
				create := addLearner(t, leader, added)
				c.net.isolate(added.id, true)
				create()

				began := time.Now()
				_, err := added.engine.HandleForward(timeoutCtx(time.Minute), 5, question.append(nil))
				took := time.Since(began)
				if took > 0 {
					t.Errorf("the refusal took %v", took)
				}
				want := wire.CodeNoLeader
				if question.op == opOutcome {
					want = wire.CodeUnknownOutcome
				}
				wantCode(t, err, want)
			})
		})
	}
}
