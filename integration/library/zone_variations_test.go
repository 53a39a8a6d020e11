//go:build integration

package library_test

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/format/level"
)

// This follows the advice for the known gap "A leader that hears of no placement". The simulated
// network has no detours.
func TestDeadVoterIsReplacedOnceItsLeaderReachesGroup0(t *testing.T) {
	simulated(t, 5, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) { cfg.Groups = 1 }
		c.openAll()
		c.awaitSettled(3, nil)
		placed, _ := c.hosts[1].View().FindGroup(1)
		sleepFor(t, 5*time.Second) // until group 0 has five voters
		replica, _ := c.hosts[placed.Voters[0]].Replica(1)
		leader := replica.Leader
		followers := slices.DeleteFunc(slices.Clone(placed.Voters), func(id flotilla.NodeID) bool { return id == leader })
		dead := followers[0]
		metaLeader := flotilla.NodeID(1)
		for slices.Contains(placed.Voters, metaLeader) {
			metaLeader++
		}
		c.makeMetaLeader(metaLeader, placed.Voters...)
		check(t, c.hosts[metaLeader].Admin().Set(t.Context(), "replace-after", "5s"))
		kill := func(id flotilla.NodeID) {
			c.Kill(id)
		}

		c.Cut(leader, metaLeader)
		kill(dead)
		sleepFor(t, 15*time.Second)
		planned, _ := c.hosts[metaLeader].View().FindGroup(1)
		replica, _ = c.hosts[leader].Replica(1)
		if slices.Contains(planned.Voters, dead) || !slices.Contains(replica.Voters, dead) {
			t.Fatalf("the voters are %v and the plan is %v, want node %d only among the voters",
				replica.Voters, planned.Voters, dead)
		}
		add(t, c.hosts[leader], 1, 1)

		c.Net.Heal()
		eventually(t, "the dead voter is replaced", func() bool {
			g, _ := c.hosts[metaLeader].View().FindGroup(1)
			return g.Settled() && len(g.Voters) == 3 && !slices.Contains(g.Voters, dead)
		})
		// With the dead voter, this loss would have cost the group its quorum.
		kill(followers[1])
		if got := add(t, c.hosts[leader], 1, 1); got != 2 {
			t.Errorf("the sum is %d, want 2", got)
		}
	})
}

func TestReplicationChangesUnderLoad(t *testing.T) {
	for name, top := range map[string]level.Level{"at the minimum serving level": level.MinServing, "at the top level": level.Top} {
		t.Run(name, func(t *testing.T) {
			simulated(t, 5, func(t *testing.T, c *testCluster) { changeReplicationUnderLoad(t, c, top) })
		})
	}
}

// changeReplicationUnderLoad raises and lowers the replication while every node of c writes. Node 1
// knows only the levels up to top.
func changeReplicationUnderLoad(t *testing.T, c *testCluster, top level.Level) {
	c.runAs(top, 1)
	c.openAll()
	admin := c.hosts[1].Admin()
	settings, err := admin.Settings(t.Context())
	check(t, err)
	if settings["replace-after"] != "15m" || settings["replication"] != "3" {
		t.Errorf("a new cluster has %v", settings)
	}

	check(t, admin.Set(t.Context(), "replication", "3"))
	err = admin.Set(t.Context(), "replication", "7")
	if flotilla.CodeOf(err) != flotilla.CodeConflict {
		t.Errorf("seven voters among five nodes: %v", err)
	}

	writing, stop := context.WithCancel(t.Context())
	var writers sync.WaitGroup
	defer writers.Wait()
	defer stop()

	for id, h := range c.hosts {
		writers.Go(func() {
			for ; writing.Err() == nil; sleepFor(t, 50*time.Millisecond) {
				_, err := h.Group(1+flotilla.GroupID(id%2)).ProposeWait(t.Context(), []byte("1"))
				if err != nil {
					t.Errorf("a write at node %d: %v", id, err)
				}
			}
		})
	}

	check(t, admin.Set(t.Context(), "replication", "5"))
	c.awaitSettled(5, nil)
	check(t, admin.Set(t.Context(), "replication", "3"))
	c.awaitSettled(3, nil)
	c.wantLevel(top)
}

func TestPlacedLearnerStaysAndServes(t *testing.T) {
	simulated(t, 4, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) { cfg.Groups = 1 }
		c.openAll()
		for group, learner := range map[flotilla.GroupID]flotilla.NodeID{1: 9, 9: 4} {
			err := c.hosts[4].Admin().PlaceGroup(
				t.Context(), group, []flotilla.NodeID{1, 2, 3}, []flotilla.NodeID{learner}, 0,
			)
			if err == nil {
				t.Errorf("node %d is accepted as a learner of group %d", learner, group)
			}
		}

		check(t, c.hosts[4].Admin().PlaceGroup(t.Context(), 1, []flotilla.NodeID{1, 2, 3}, []flotilla.NodeID{4}, 0))
		sleepFor(t, 5*time.Second)
		add(t, c.hosts[1], 1, 7)
		got := sum(t, c.hosts[4], 1)
		r, here := c.hosts[4].Replica(1)
		if !here || !slices.Equal(r.Learners, []flotilla.NodeID{4}) || got != 7 {
			t.Errorf("node 4 reads %d, and has the replica %+v", got, r)
		}
	})
}

// Node 1 is outside the leader zone. It is handed the leaderships of a node that stops, and wins
// some of the elections after a crash.
func TestLeadersStayInTheirZoneWhileANodeIsDown(t *testing.T) {
	const groups = 16
	for name, stop := range map[string]func(*flotilla.Host) error{
		"stopped": func(h *flotilla.Host) error { return h.Close(context.Background()) },
		"killed":  (*flotilla.Host).Kill,
	} {
		t.Run(name, func(t *testing.T) {
			simulated(t, 3, func(t *testing.T, c *testCluster) {
				c.change = func(cfg *flotilla.Config) {
					cfg.Groups = groups
					cfg.Zone = []string{"far", "near", "near"}[cfg.NodeID-1]
				}
				c.openAll()
				ledBy := func(node flotilla.NodeID) (count int) {
					for _, replica := range c.hosts[node].Replicas() {
						if replica.ID != 0 && replica.Leader == node {
							count++
						}
					}
					return count
				}
				eventually(t, "the leader zone is set", func() bool {
					return c.hosts[1].Admin().Set(t.Context(), "leader-zones", "near") == nil
				})
				eventually(t, "the near nodes lead", func() bool { return ledBy(2)+ledBy(3) == groups })

				check(t, stop(c.hosts[3]))
				delete(c.hosts, 3)
				sleepFor(t, 10*time.Second)
				if near := ledBy(2); near != groups {
					t.Errorf("%d of %d groups are led in their zone", near, groups)
				}
			})
		})
	}
}
