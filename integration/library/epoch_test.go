package library_test

import (
	"context"
	"errors"
	"path/filepath"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/epoch"
)

// metaGroup is group 0 as node id sees it.
func (c *testCluster) metaGroup(id flotilla.NodeID) (leader flotilla.NodeID, term flotilla.Term) {
	g := c.hosts[id].Status().Groups[0]
	return g.Leader, g.Term
}

// makeMetaLeader makes node id the leader of group 0 and waits until every node in listeners agrees
// and has applied its epoch.
func (c *testCluster) makeMetaLeader(id flotilla.NodeID, listeners ...flotilla.NodeID) {
	c.t.Helper()
	eventually(c.t, "the node leads group 0", func() bool {
		now, _ := c.metaGroup(id)
		if now == id {
			return true
		}
		if now != 0 && c.hosts[now] != nil {
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			defer cancel()
			_ = c.hosts[now].Group(0).TransferLeader(ctx, id)
		}
		return false
	})
	eventually(c.t, "the others agree and have its epoch", func() bool {
		for _, l := range listeners {
			now, _ := c.metaGroup(l)
			if now != id || c.hosts[l].Epoch() != c.hosts[id].Epoch() {
				return false
			}
		}
		return c.hosts[id].Administrable() == nil
	})
}

// TestEpochCountsAcquisitions: each acquisition of group 0's leadership raises the epoch by exactly
// one, at every node, and a node that wins again counts again.
func TestEpochCountsAcquisitions(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		c.makeMetaLeader(1, 2, 3)
		for round := range 30 {
			to := flotilla.NodeID(round%3 + 1)
			_, termBefore := c.metaGroup(to)
			before := c.hosts[to].Epoch()
			leader, _ := c.metaGroup(to)
			c.makeMetaLeader(to, 1, 2, 3)
			_, term := c.metaGroup(to)
			rose := c.hosts[to].Epoch() - before
			switch {
			case leader == to && term == termBefore && rose != 0:
				t.Fatalf("round %d: the epoch rose by %d without an election", round, rose)
			case term == termBefore+1 && rose != 1:
				t.Fatalf("round %d: one election raised the epoch by %d", round, rose)
			case rose > flotilla.Epoch(term-termBefore):
				t.Fatalf("round %d: %d terms raised the epoch by %d", round, term-termBefore, rose)
			}
		}
		if c.hosts[1].Epoch() < 20 {
			t.Fatalf("only epoch %d after 30 rounds: the load was not real", c.hosts[1].Epoch())
		}
	})
}

// TestEpochSurvivesKill: the applied epoch is in the catalog with group 0's applied index, so a
// killed node starts with it and never below.
func TestEpochSurvivesKill(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	c.openAll()
	for range 5 {
		at := c.hosts[1].Epoch()
		check(t, c.hosts[1].Kill())
		saved, err := catalog.Inspect(filepath.Join(c.config(1).Dir, "catalog.db"), time.Second)
		check(t, err)
		if saved.Epoch != at {
			t.Fatalf("the catalog holds epoch %d, applied was %d", saved.Epoch, at)
		}
		h := c.open(1)
		if h.Epoch() < at {
			t.Fatalf("started with epoch %d after %d", h.Epoch(), at)
		}
		c.awaitReady(1)
		eventually(t, "the new leadership is counted", func() bool { return h.Epoch() == at+1 })
	}
}

// A node that missed a change of group 0's leader observes the new epoch from any peer. Until it
// has applied that epoch, it refuses administration with an error that names both numbers. Its data
// groups keep working, and it heals by itself.
func TestFenceAroundPartition(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		c.makeMetaLeader(2, 1, 3)
		transferTo(t, c, 1, 2)
		transferTo(t, c, 2, 3)
		before := c.hosts[3].Epoch()
		c.Cut(1, 3) // the next leader, and the node that misses it
		c.makeMetaLeader(1, 2)
		eventually(t, "node 3 has observed the new epoch from node 2", func() bool {
			return c.hosts[3].Stats().Epoch.Observed > before
		})
		err := c.hosts[3].Group(1).TransferLeader(t.Context(), 2)
		var behind *epoch.BehindError
		if !errors.As(err, &behind) || behind.Applied != before || behind.Observed <= before {
			t.Fatalf("administration at node 3: %v, want *epoch.BehindError from %d", err, before)
		}

		_, err = c.hosts[3].Group(1).Propose(t.Context(), []byte("1"))
		if flotilla.CodeOf(err) != flotilla.CodeStaleEpoch {
			t.Fatalf("a proposal forwarded without authority: %v, want CodeStaleEpoch", err)
		}

		add(t, c.hosts[3], 2, 1) // led here: its term protects it
		c.Net.Heal()
		eventually(t, "node 3 has caught up", func() bool {
			return c.hosts[3].Epoch() == c.hosts[1].Epoch() && c.hosts[3].Administrable() == nil
		})
		if c.hosts[3].Epoch() <= before {
			t.Fatalf("epoch %d after the heal, was %d before", c.hosts[3].Epoch(), before)
		}
		add(t, c.hosts[3], 1, 1)
	})
}

// transferTo makes node to the leader of a data group, as node 3 knows.
func transferTo(t *testing.T, c *testCluster, group flotilla.GroupID, to flotilla.NodeID) {
	t.Helper()
	eventually(t, "the data group is led by the wanted node", func() bool {
		leads := func(at flotilla.NodeID) flotilla.NodeID { return c.hosts[at].Status().Groups[group].Leader }
		if leads(to) == to && leads(3) == to {
			return true
		}
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		for at, h := range c.hosts {
			if now := leads(at); now == at && now != to {
				_ = h.Group(group).TransferLeader(ctx, to)
			}
		}
		return false
	})
}

// A node that was isolated during a change of leader comes back with frames of an old epoch. Either
// they are refused, or it observes the new epoch first. In both cases it serves again without help.
func TestIsolatedNodeIsFenced(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		c.makeMetaLeader(3, 1, 2) // the one that will be isolated leads
		before := c.hosts[3].Epoch()
		c.Cut(1, 3)
		c.Cut(2, 3)
		eventually(t, "the majority has another leader of group 0", func() bool {
			leader, _ := c.metaGroup(1)
			return (leader == 1 || leader == 2) && c.hosts[leader].Epoch() == before+1
		})
		if got := c.hosts[3].Epoch(); got != before {
			t.Fatalf("the isolated node applied epoch %d", got)
		}

		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		if _, err := c.hosts[3].Group(1).Propose(ctx, []byte("1")); err == nil {
			t.Fatal("an isolated node took a write")
		}

		c.Net.Heal()
		eventually(t, "the isolated node has caught up", func() bool {
			leader, _ := c.metaGroup(3)
			return leader != 0 && c.hosts[3].Epoch() == c.hosts[leader].Epoch() && c.hosts[3].Epoch() > before
		})
		add(t, c.hosts[3], 1, 1)
	})
}
