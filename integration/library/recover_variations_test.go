//go:build integration

package library_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"flotilla"
	"flotilla/integration/clustertest"
	"flotilla/internal/format/level"
	"flotilla/kv"
)

var nodes2And3 = []flotilla.NodeID{2, 3}

// wantNotGivenUp starts nodes 2 and 3 again, and checks that the cluster takes them back.
func (c *testCluster) wantNotGivenUp() {
	c.t.Helper()
	c.restartOnly(1, 2, 3)
	if gone := c.hosts[1].View().Recovery().Gone; len(gone) > 0 {
		c.t.Errorf("nodes %v are given up", gone)
	}
}

func TestRecoverRefusesBeforeAnyChange(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		ctx, h := recoverContext(t), c.hosts[1]
		c.loseNodes(3)
		_, err := h.Recover(ctx, flotilla.Lost{Nodes: nodes2And3})
		wantUnsafe(t, err, "Lost.Nodes names node 2, which answered")

		c.loseNodes(2)
		_, err = h.Recover(ctx, flotilla.Lost{Nodes: []flotilla.NodeID{3}})
		wantUnsafe(t, err, "no answer from node 2")
		_, err = h.Recover(ctx, flotilla.Lost{Disks: nodes2And3})
		wantUnsafe(t, err, "is not asking to join")
		_, err = h.Recover(ctx, flotilla.Lost{})
		wantUnsafe(t, err, "group 0 has no leader")
		c.wantNotGivenUp()
	})
}

func TestRecoverNeedsUpgradedSurvivorsButNoFinalization(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.useStrictCounters()
		for id := range c.Addrs {
			c.runAs(level.Version10, id)
		}
		c.openAll()
		add(t, c.hosts[1], 1, 5)
		c.loseNodes(2, 3)
		ctx, lost := recoverContext(t), flotilla.Lost{Nodes: nodes2And3}
		_, err := c.hosts[1].Recover(ctx, lost)
		wantUnsafe(t, err, "upgrade node 1")
		c.wantNotGivenUp()

		c.loseNodes(1, 2, 3)
		c.runAs(level.Top, 1)
		_, err = c.open(1).Recover(ctx, lost)
		check(t, err)
		c.wantLevel(level.MinServing)
		if got := sum(t, c.hosts[1], 1); got != 5 {
			t.Errorf("the sum is %d", got)
		}
	})
}

// kvWrapper hides the type of the machine of package kv.
type kvWrapper struct{ flotilla.StateMachine }

func TestRecoverRaisesTheRevisionsOfKV(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) {
			cfg.NewMachine = func(id flotilla.GroupID) flotilla.StateMachine {
				if id == 1 {
					return kv.New()
				}
				return kvWrapper{kv.New()}
			}
		}
		put := func(at flotilla.NodeID, id flotilla.GroupID) kv.Revision {
			command := kv.AppendCommand(nil, &kv.Command{Op: kv.OpPut, Key: []byte("k")})
			reply, err := propose(c.hosts[at], id, string(command))
			check(t, err)
			result, err := kv.DecodeResult(reply.Value)
			check(t, err)
			return result.Revision
		}
		c.openAll()
		c.loseNodes(1)
		lostRevisions := map[flotilla.GroupID]kv.Revision{1: put(2, 1), 2: put(2, 2)}
		c.loseNodes(2, 3)
		_, err := c.open(1).Recover(recoverContext(t), flotilla.Lost{Nodes: nodes2And3})
		check(t, err)
		for id, lost := range lostRevisions {
			if next := put(1, id); next <= lost {
				t.Errorf("group %d gives out revision %d after %d", id, next, lost)
			}
		}
	})
}

// The survivor has restarted, and its snapshot only refers to its machine's file.
func TestRecoverSpreadsTheFilesOfASizedMachine(t *testing.T) {
	withBlobs(t, func(t *testing.T, c *blobCluster) {
		// A node that founds the cluster on an empty disk creates its machine again when it joins.
		configure := c.change
		c.change = func(cfg *flotilla.Config) {
			configure(cfg)
			m := c.machines[cfg.NodeID]
			cfg.NewMachine = func(flotilla.GroupID) flotilla.StateMachine { return m }
		}
		c.fill()
		c.wantCopies("before the loss", false)
		delete(c.machines, 2)
		delete(c.machines, 3)
		c.loseDisks(2, 3)
		c.loseNodes(1)
		h := c.open(1)
		time.Sleep(15 * time.Second) // the empty nodes ask again
		_, err := h.Recover(recoverContext(t), flotilla.Lost{Disks: nodes2And3})
		check(t, err)
		c.store(1)
		c.awaitVoters(1, 3)
		c.awaitState()
	})
}

func TestRecoverFollowsGiveUpDisks(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		ctx, h := recoverContext(t), c.hosts[1]
		check(t, h.Admin().EnsureGroup(ctx, 7, "", nil))
		add(t, h, 7, 5)
		c.loseDisks(2, 3)
		check(t, h.GiveUpDisks(ctx, 2, 3))
		if _, err := h.Admin().ForceReplaceGroup(ctx, 7); err == nil || !strings.Contains(err.Error(), "Host.Recover") {
			t.Errorf("the replacement ends with: %v", err)
		}
		_, err := c.hosts[2].Recover(ctx, flotilla.Lost{})
		check(t, err)
		if got := sum(t, h, 7); got != 5 {
			t.Errorf("the sum is %d", got)
		}
	})
}

func TestRecoverIsInterruptedAndRepeatedAtAllSurvivors(t *testing.T) {
	simulated(t, 5, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) { cfg.Groups, cfg.Replication = 6, 5 }
		c.openAll()
		ctx, lost := recoverContext(t), flotilla.Lost{Nodes: []flotilla.NodeID{3}, Disks: []flotilla.NodeID{4, 5}}
		groups := c.hosts[1].Groups()[1:]
		for _, id := range groups {
			add(t, c.hosts[1], id, 5)
		}
		c.loseNodes(3)
		c.loseDisks(4, 5)

		var survivors sync.WaitGroup
		for _, h := range []*flotilla.Host{c.hosts[1], c.hosts[2]} {
			survivors.Go(func() {
				var err error
				for limit := 50 * time.Millisecond; limit < 10*time.Second; limit += limit / 4 {
					brief, cancel := context.WithTimeout(ctx, limit)
					_, err = h.Recover(brief, lost)
					cancel()
					if err == nil {
						return
					}
				}
				t.Errorf("at node %d: %v", h.NodeID(), err)
			})
		}
		survivors.Wait()
		for _, id := range groups {
			if got := add(t, c.hosts[2], id, 1); got != 6 {
				t.Errorf("group %d has the sum %d", id, got)
			}
			c.awaitVoters(id, 4)
		}
	})
}

func TestRecoverNamesAGroupWithoutAReplica(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) { cfg.Groups, cfg.Replication = 3, 1 }
		c.openAll()
		ctx, h := recoverContext(t), c.hosts[1]
		var elsewhere []flotilla.GroupID
		for _, id := range h.Groups()[1:] {
			if _, here := h.Replica(id); !here {
				elsewhere = append(elsewhere, id)
			}
		}
		c.loseDisks(2, 3)
		got, err := h.Recover(ctx, flotilla.Lost{Disks: nodes2And3})
		if err == nil || len(got.Failed) != len(elsewhere) || !strings.Contains(err.Error(), "no replica is left") {
			t.Fatalf("groups %v are lost: %+v, %v", elsewhere, got, err)
		}

		for _, g := range got.Failed {
			_, err := h.Admin().ForceReplaceGroup(ctx, g.Group)
			check(t, err)
		}
		_, err = h.Recover(ctx, flotilla.Lost{})
		check(t, err)
	})
}

// Group 0 keeps its quorum.
func TestRecoverGroupsOfTwoVoters(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) { cfg.Groups, cfg.Replication = 3, 2 }
		c.openAll()
		h := c.hosts[1]
		var affected []flotilla.GroupID
		for _, id := range h.Groups()[1:] {
			add(t, h, id, 5)
			if _, there := c.hosts[3].Replica(id); there {
				affected = append(affected, id)
			}
		}
		c.loseDisks(3)
		got, err := h.Recover(recoverContext(t), flotilla.Lost{Disks: []flotilla.NodeID{3}})
		if err != nil || len(affected) == 0 || !slices.Equal(recoveredIDs(got), affected) {
			t.Fatalf("node 3 had groups %v: %+v, %v", affected, got, err)
		}
		for _, id := range affected {
			c.awaitVoters(id, 2)
			if got := add(t, h, id, 1); got != 6 {
				t.Errorf("group %d has the sum %d", id, got)
			}
		}
	})
}

// buggyCounter goes out of service at its first command.
type buggyCounter struct{ counter }

func (*buggyCounter) Apply([]flotilla.Command) ([][]byte, error) { return nil, errors.New("a bug") }

// breakGroup1 makes group 1 fail at node 1.
func (c *testCluster) breakGroup1(groups int) {
	c.change = func(cfg *flotilla.Config) {
		cfg.Groups = groups
		cfg.NewMachine = func(id flotilla.GroupID) flotilla.StateMachine {
			if id == 1 && cfg.NodeID == 1 {
				return &buggyCounter{}
			}
			return &counter{}
		}
	}
	c.openAll()
	transferTo(c.t, c, 1, 2)
	add(c.t, c.hosts[2], 1, 5)
}

func TestRecoverWaitsForASurvivorThatIsOutOfService(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.breakGroup1(2)
		c.loseNodes(2, 3)
		ctx, lost := recoverContext(t), flotilla.Lost{Nodes: nodes2And3}
		got, err := c.hosts[1].Recover(ctx, lost)
		if err == nil || !strings.Contains(err.Error(), "group 1 is not recovered: the replica at node 1 does not work") ||
			!slices.Equal(recoveredIDs(got), []flotilla.GroupID{0, 2}) {
			t.Fatalf("%+v, %v", got, err)
		}

		c.close(1)
		c.change = nil
		_, err = c.open(1).Recover(ctx, lost)
		check(t, err)
		if got := sum(t, c.hosts[1], 1); got != 5 {
			t.Errorf("the sum is %d", got)
		}
	})
}

func TestRecoverNamesTheFaultOfAGroupThatHasLostNothing(t *testing.T) {
	simulated(t, 1, func(t *testing.T, c *testCluster) {
		c.openAll()
		c.close(1)
		c.change = func(cfg *flotilla.Config) {
			cfg.NewMachine = nil
			cfg.OpenMachine = func(flotilla.GroupID) (flotilla.StateMachine, error) { return nil, errors.New("no licence") }
		}
		_, err := c.open(1).Recover(recoverContext(t), flotilla.Lost{})
		if err == nil || !strings.Contains(err.Error(), "no licence") {
			t.Errorf("the error does not name the fault: %v", err)
		}
	})
}

func TestRecoverGivesUpNoNodeForNothing(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.breakGroup1(1)
		c.loseNodes(3)
		_, err := c.hosts[1].Recover(recoverContext(t), flotilla.Lost{Nodes: []flotilla.NodeID{3}})
		wantUnsafe(t, err, "this would recover no group")
	})
}

// The survivor has missed the deletion of one group, and the creation of another.
func TestRecoverErasesNothingForLostChangesOfTheCatalog(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		ctx := recoverContext(t)
		check(t, c.hosts[1].Admin().EnsureGroup(ctx, 7, "", nil))
		add(t, c.hosts[1], 7, 5)
		c.loseNodes(1)
		check(t, c.hosts[2].Admin().DeleteGroup(ctx, 7))
		check(t, c.hosts[2].Admin().EnsureGroup(ctx, 8, "", nil))
		c.loseNodes(2, 3)

		h := c.open(1)
		_, err := h.Recover(ctx, flotilla.Lost{Nodes: nodes2And3})
		check(t, err)
		time.Sleep(time.Minute) // the steward has had its turn
		if got := sum(t, h, 7); got != 5 || slices.Contains(h.Groups(), 8) {
			t.Errorf("group 7 has the sum %d, and the groups are %v", got, h.Groups())
		}
	})
}

func BenchmarkRecoverManyGroups(b *testing.B) {
	for b.Loop() {
		b.StopTimer()
		c := clustertest.Start(b, 3, flotilla.Config{
			Groups:     1,
			NewMachine: func(flotilla.GroupID) flotilla.StateMachine { return &counter{} },
		})
		ids, err := c.Node(1).Admin().CreateGroups(b.Context(), "", 10_000)
		check(b, err)
		for _, id := range ids {
			_, err := c.Node(1).Group(id).QueryWait(b.Context(), nil)
			check(b, err)
		}
		c.Kill(2)
		c.Kill(3)
		eventually(b, "the survivor is alone", func() bool { return len(c.Node(1).Reached()) == 1 })

		b.StartTimer()
		_, err = c.Node(1).Recover(b.Context(), flotilla.Lost{Nodes: nodes2And3})
		check(b, err)
	}
}
