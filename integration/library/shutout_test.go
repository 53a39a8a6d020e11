//go:build integration

package library_test

import (
	"context"
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/host/recovery"
	"flotilla/internal/inside"
	"flotilla/internal/testutil/testenv"
)

// shutOutAtNode1 restarts node 1 as the first step of a recovery leaves it.
func (c *testCluster) shutOutAtNode1(gone ...flotilla.NodeID) {
	c.t.Helper()
	generation := c.hosts[1].View().Identity.Generation
	c.Kill(1)
	check(c.t, recovery.StoreGone(c.DirOf(1), generation, gone))
	c.open(1)
}

// wantNoWrites has clients try to write to every data group at some nodes, for four election
// timeouts.
func (c *testCluster) wantNoWrites(ids ...flotilla.NodeID) {
	c.t.Helper()
	ctx := testenv.Context(c.t, 2*time.Second)
	var clients sync.WaitGroup
	for _, id := range ids {
		for g := range c.hosts[id].View().Live() {
			if g.ID == 0 {
				continue
			}
			clients.Go(func() {
				for ; ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
					if _, err := c.hosts[id].Group(g.ID).Propose(ctx, []byte("1")); err == nil {
						c.t.Errorf("node %d has acknowledged a write to group %d", id, g.ID)
						return
					}
				}
			})
		}
	}
	clients.Wait()
}

// wantOutForGood closes nodes that must have failed with a text, and checks that they do not
// start again.
func (c *testCluster) wantOutForGood(text string, ids ...flotilla.NodeID) {
	c.t.Helper()
	for _, id := range ids {
		failure := c.hosts[id].Err()
		c.close(id)
		h, refusal := flotilla.Open(c.t.Context(), c.config(id))
		if refusal == nil {
			c.hosts[id] = h
		}
		for _, err := range []error{failure, refusal} {
			if !errors.Is(err, flotilla.ErrRemoved) ||
				!strings.Contains(err.Error(), text) ||
				!strings.Contains(err.Error(), "offline save") {
				c.t.Errorf("node %d: %v, want ErrRemoved with %q and advice", id, err, text)
			}
		}
	}
}

func TestNodesThatWereShutOutAcknowledgeNothing(t *testing.T) {
	for name, tc := range map[string]struct {
		replication int
		// unreachable cannot reach the survivor, so it must hear from the other lost node.
		unreachable flotilla.NodeID
	}{
		"both reach the survivor": {replication: 3},
		"groups with one voter":   {replication: 1},
		"one reaches it":          {replication: 3, unreachable: 3},
	} {
		t.Run(name, func(t *testing.T) {
			simulated(t, 3, func(t *testing.T, c *testCluster) {
				c.change = func(cfg *flotilla.Config) { cfg.Replication, cfg.Groups = tc.replication, 3 }
				c.openAll()
				c.Kill(2)
				c.Kill(3)
				c.shutOutAtNode1(2, 3)
				c.Net.CutOneWay(c.Addrs[1], c.Addrs[2]) // the survivor's first answer is lost
				if tc.unreachable != 0 {
					c.Cut(1, tc.unreachable)
				}

				time.AfterFunc(50*time.Millisecond, func() {
					c.Net.Heal()
					if tc.unreachable != 0 {
						c.Cut(1, tc.unreachable)
					}
				})
				c.open(2)
				c.open(3)
				c.wantNoWrites(2, 3)
				c.close(1)
				c.wantOutForGood("recovered without it", 2, 3)
			})
		})
	}
}

// oneVoterEach is a change of the Config that gives each of three nodes a group of its own.
func oneVoterEach(cfg *flotilla.Config) { cfg.Replication, cfg.Groups = 1, 3 }

// groupOnlyAt returns the group that oneVoterEach has given to node id.
func (c *testCluster) groupOnlyAt(id flotilla.NodeID) flotilla.GroupID {
	c.t.Helper()
	for g := range c.hosts[id].View().Live() {
		if g.ID != 0 && g.Hosted(id) {
			return g.ID
		}
	}
	c.t.Fatalf("node %d has no group", id)
	return 0
}

// Node 2 still runs and is cut off from the survivor, so it commits whatever node 3 sends it.
func TestNodeThatWasShutOutForwardsNoWrite(t *testing.T) {
	for name, gone := range map[string][]flotilla.NodeID{
		"the refusal names the leader": {2, 3},
		"it does not":                  {3},
	} {
		t.Run(name, func(t *testing.T) {
			simulated(t, 3, func(t *testing.T, c *testCluster) {
				c.change = oneVoterEach
				c.openAll()
				group := c.groupOnlyAt(2)
				c.Kill(3)
				c.Cut(1, 2)
				c.Cut(1, 3)
				c.shutOutAtNode1(gone...)
				time.AfterFunc(50*time.Millisecond, func() { // the survivor answers in time
					c.Net.Heal()
					c.Cut(1, 2)
				})

				g := c.open(3).Group(group)
				ctx := testenv.Context(t, 5*time.Second)
				var clients sync.WaitGroup
				clients.Go(func() {
					if _, err := g.ProposeWait(ctx, []byte("1")); err == nil {
						t.Error("ProposeWait has acknowledged a write")
					}
				})
				time.Sleep(40 * time.Millisecond) // node 2 is connected by now
				if _, err := g.ProposeAsync(ctx, []byte("1")).Result(); err == nil {
					t.Error("ProposeAsync has acknowledged a write")
				}
				clients.Wait()
				c.wantNoWrites(3)
				c.wantOutForGood("recovered without it", 3)
			})
		})
	}
}

// As above, but node 3 returns from a pause, and is still connected to node 2.
func TestPausedNodeThatWasShutOutForwardsNoWrite(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.change = oneVoterEach
		c.openAll()
		group := c.groupOnlyAt(2)
		c.Cut(1, 2)
		c.Cut(1, 3)
		c.shutOutAtNode1(2, 3)
		time.Sleep(3 * time.Second)
		add(t, c.hosts[3], group, 1) // it cannot know better

		c.Net.Heal()
		c.Cut(1, 2)
		c.probes[3].Paused()
		if _, err := c.hosts[3].Group(group).Propose(testenv.Context(t, 5*time.Second), []byte("1")); err == nil {
			t.Error("the node has acknowledged a write")
		}
		c.wantOutForGood("recovered without it", 3)
	})
}

// A dead peer makes the check of the membership last for an election timeout.
func TestForwardedWritesWaitWhileAMemberAsks(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.change = oneVoterEach
		c.openAll()
		group := c.groupOnlyAt(2)
		c.Kill(1)
		c.close(3)
		g := c.open(3).Group(group)
		time.Sleep(40 * time.Millisecond) // node 2 is connected by now

		_, err := g.Propose(testenv.Context(t, 50*time.Millisecond), []byte("1"))
		if flotilla.CodeOf(err) != flotilla.CodeTimeout {
			t.Errorf("a caller that gives up gets %v, want CodeTimeout", err)
		}
		var proposals []*flotilla.Proposal
		for range 10 {
			proposals = append(proposals, g.ProposeAsync(t.Context(), []byte("1")))
		}
		for i, p := range proposals {
			result, err := p.Result()
			check(t, err)
			if got := binary.BigEndian.Uint64(result.Value); got != uint64(i+1) {
				t.Errorf("command %d was applied as number %d", i+1, got)
			}
		}
	})
}

// The program closes a node as soon as it has failed. That must leave the time to tell a lost node
// that starts a little later.
func TestClosingNodePassesItsRefusalOn(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		c.Kill(2)
		c.Kill(3)
		c.shutOutAtNode1(2, 3)
		c.Cut(1, 3)
		first := c.open(2)
		<-first.Failed()
		var closing sync.WaitGroup
		closing.Go(func() { _ = first.Close(context.Background()) })
		time.Sleep(100 * time.Millisecond)
		c.open(3)
		closing.Wait()
		time.Sleep(10 * time.Millisecond)
		c.wantOutForGood("recovered without it", 2, 3)
	})
}

func TestNodesThatReturnWithoutARestartStop(t *testing.T) {
	for name, paused := range map[string]bool{"from a partition": false, "from a pause": true} {
		t.Run(name, func(t *testing.T) {
			simulated(t, 3, func(t *testing.T, c *testCluster) {
				c.openAll()
				c.Cut(1, 2)
				c.Cut(1, 3)
				c.shutOutAtNode1(2, 3)
				time.Sleep(3 * time.Second)
				add(t, c.hosts[2], 1, 1) // they cannot know better
				c.Net.Heal()
				if paused {
					c.probes[2].Paused()
					c.probes[3].Paused()
				} else {
					time.Sleep(2 * time.Second)
				}
				c.wantNoWrites(2, 3) // although nobody has closed them
				c.wantOutForGood("recovered without it", 2, 3)
			})
		})
	}
}

func TestMembersGoOnAfterAPause(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		c.Kill(1)
		time.Sleep(3 * time.Second)
		c.probes[2].Paused()
		if c.hosts[2].Serving() {
			t.Error("the node serves before it has asked")
		}
		time.Sleep(5 * time.Second)
		add(t, c.hosts[2], 1, 1)
		if !c.hosts[2].Serving() {
			t.Error("the node does not serve again")
		}
	})
}

// Two of the four peers of each removed node refuse it, which is no majority. Node 5 reaches none
// of them.
func TestNodesThatWereRemovedTogetherStayOut(t *testing.T) {
	simulated(t, 5, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) { cfg.Groups = 5 }
		c.openAll()
		c.Kill(4)
		c.Kill(5)
		time.Sleep(3 * time.Second)
		for _, id := range []flotilla.NodeID{4, 5} {
			check(t, c.hosts[1].Admin().RemoveNode(testenv.Context(t, time.Minute), id, flotilla.Force))
		}
		time.Sleep(time.Second)
		c.Kill(3)
		c.Cut(5, 1)
		c.Cut(5, 2)
		c.open(4)
		c.open(5)
		c.wantNoWrites(4, 5)
		c.wantOutForGood("as reported by", 4, 5)
	})
}

// A group with one voter needs no election, so its first write shows when the replicas have
// started.
func TestAskingDelaysAStartOnlyForASilentPeer(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) { cfg.Replication, cfg.Groups = 1, 3 }
		c.openAll()
		var own flotilla.GroupID
		for g := range c.hosts[3].View().Live() {
			if g.ID != 0 && g.Hosted(3) {
				own = g.ID
			}
		}

		restart := func() time.Duration {
			c.close(3)
			began := time.Now()
			c.open(3)
			if time.Since(began) > 0 {
				t.Errorf("Open has waited for %v", time.Since(began))
			}
			// An ordinary write would also wait for group 0, which may need an election.
			often.For(time.Minute).Wait(t.Context(), func() bool {
				_, err := inside.Unheld(c.hosts[3].Group(own)).Propose(t.Context(), []byte("1"))
				return err == nil
			})
			return time.Since(began)
		}
		const timeout, heartbeat = 500 * time.Millisecond, 50 * time.Millisecond
		if took := restart(); took > heartbeat {
			t.Errorf("the first write took %v although all peers answer", took)
		}

		c.Kill(1)
		// Leave room for the next tick and for the pause between two tries of the write.
		if took := restart(); took < timeout || took > timeout+2*heartbeat {
			t.Errorf("the first write took %v beside a dead peer, want an election timeout", took)
		}
	})
}

// If the recovered cluster is given up, the operator can bring the old nodes back as the
// message says.
func TestRemovingTheMarkerLetsOldNodesServe(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		add(t, c.hosts[2], 1, 5)
		c.shutOutAtNode1(2, 3)
		time.Sleep(3 * time.Second)
		c.close(1)
		c.wantOutForGood("remove "+c.Dir, 2, 3)
		for _, id := range []flotilla.NodeID{2, 3} {
			check(t, os.Remove(filepath.Join(c.DirOf(id), "split")))
			c.open(id)
		}
		if got := sum(t, c.hosts[2], 1); got != 5 {
			t.Errorf("sum %d, want 5", got)
		}
	})
}

// A dead peer makes the check of the membership last, so the node closes before its work starts.
func TestCloseWhileANodeAsksAnswersEveryCaller(t *testing.T) {
	for _, how := range []string{"close", "kill"} {
		t.Run(how, func(t *testing.T) {
			simulated(t, 3, func(t *testing.T, c *testCluster) {
				c.change = func(cfg *flotilla.Config) {
					oneVoterEach(cfg)
					cfg.Kinds = map[string]flotilla.Kind{"founded": {New: cfg.NewMachine}}
				}
				c.openAll()
				elsewhere, own := c.groupOnlyAt(2), c.groupOnlyAt(3)
				c.Kill(1)
				c.close(3)
				h := c.open(3)
				time.Sleep(40 * time.Millisecond) // node 2 is connected by now

				ctx := testenv.Context(t, time.Minute)
				command := []byte("1")
				var callers sync.WaitGroup
				for name, call := range map[string]func(){
					"FoundGroup":            func() { _, _ = h.Admin().FoundGroup(ctx, "founded", nil) },
					"CreateGroup":           func() { _, _ = h.Admin().CreateGroup(ctx, "", nil) },
					"DeleteGroup":           func() { _ = h.Admin().DeleteGroup(ctx, own) },
					"TransferLeader":        func() { _ = h.Group(own).TransferLeader(ctx, 3) },
					"WaitReady":             func() { _ = h.WaitReady(ctx) },
					"WaitLeader":            func() { _, _ = h.Group(own).WaitLeader(ctx) },
					"Snapshot":              func() { _, _ = h.Group(own).Snapshot(ctx) },
					"Query":                 func() { _, _ = h.Group(own).Query(ctx, nil) },
					"ProposeWait":           func() { _, _ = h.Group(own).ProposeWait(ctx, command) },
					"forwarded ProposeWait": func() { _, _ = h.Group(elsewhere).ProposeWait(ctx, command) },
				} {
					callers.Go(func() {
						call()
						if ctx.Err() != nil {
							t.Errorf("%s has waited until its context ended", name)
						}
					})
				}
				time.Sleep(50 * time.Millisecond) // the calls begin to wait
				if how == "kill" {
					c.Kill(3)
				} else {
					c.close(3)
				}
				callers.Wait()
			})
		})
	}
}
