package library_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/testutil/testenv"
)

// withBootstrapNode runs f on a cluster of one bootstrapped node on a simulated network, which
// others join by address.
func withBootstrapNode(t *testing.T, f func(t *testing.T, c *testCluster)) {
	t.Helper()
	simulated(t, 1, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) {
			cfg.InitialCluster = nil
			if cfg.NodeID == 1 {
				cfg.Bootstrap = true
				return
			}
			// for members, and for nodes that are not members yet or any more
			for _, id := range []flotilla.NodeID{1, 2, 3} {
				cfg.Join = append(cfg.Join, fmt.Sprintf("127.0.10.%d:7400", id))
			}
		}
		c.openAll()
		f(t, c)
	})
}

// join has new nodes join and waits until they are ready.
func (c *testCluster) join(ids ...flotilla.NodeID) {
	c.t.Helper()
	for _, id := range ids {
		c.Add(id)
		c.open(id)
		c.awaitReady(id)
	}
}

// view is the catalog as node id has applied it.
func (c *testCluster) view(id flotilla.NodeID) (view *catalog.View) {
	for view = range c.hosts[id].Topology(c.t.Context()) {
		break
	}
	return view
}

// allSettled reports whether every group is where it is wanted, with so many voters on eligible
// nodes, as node id sees it.
func (c *testCluster) allSettled(id flotilla.NodeID, voters int) bool {
	v := c.view(id)
	for g := range v.Live() {
		if !g.Settled() || len(g.Voters) != voters || g.ID > 0 && g.Leader == 0 {
			return false
		}
	}
	return true
}

// A cluster goes from one node to three, five and three again, while every node takes writes. Each
// joiner automatically becomes a learner, and then a voter where placement wants it. A leaving node
// loses its replicas, is notified, and cannot come back. No acknowledged write is lost.
func TestClusterGrowsAndShrinks(t *testing.T) {
	withBootstrapNode(t, func(t *testing.T, c *testCluster) {
		sums := map[flotilla.GroupID]uint64{}
		write := func(at flotilla.NodeID) {
			for g := flotilla.GroupID(1); g <= 2; g++ {
				sums[g]++
				if got := add(t, c.hosts[at], g, 1); got != sums[g] {
					t.Fatalf("group %d at node %d: %d, want %d", g, at, got, sums[g])
				}
			}
		}
		write(1)
		c.join(2, 3)
		write(2)
		eventually(t, "three vote everywhere", func() bool { return c.allSettled(1, 3) })
		c.join(4, 5)
		write(5)
		eventually(t, "groups are spread over five", func() bool { return c.dataGroupsSettled(3) })
		for _, id := range []flotilla.NodeID{1, 2, 3, 4, 5} {
			write(id)
		}

		ctx := testenv.Context(t, time.Minute)
		for _, id := range []flotilla.NodeID{4, 1} {
			check(t, c.hosts[2].Admin().RemoveNode(ctx, id, flotilla.Gently))
			c.awaitRemoval(id)
			term := c.view(2).EpochTerm
			// it may not know yet
			if h, err := flotilla.Open(ctx, c.config(id)); !errors.Is(err, flotilla.ErrRemoved) {
				check(t, err)
				c.hosts[id] = h
				c.awaitRemoval(id)
			}
			if now := c.view(2).EpochTerm; now != term {
				t.Errorf("the removed node %d raised the term from %d to %d", id, term, now)
			}
			write(3)
		}

		eventually(t, "three vote everywhere, again", func() bool { return c.allSettled(2, 3) })
		c.wantRejoinRefused(4)
		for _, id := range []flotilla.NodeID{2, 3, 5} {
			write(id)
		}

		for g := range c.view(2).Live() {
			if !slices.Equal(g.Members.Voters, []flotilla.NodeID{2, 3, 5}) || len(g.Members.Learners) > 0 {
				t.Errorf("group %d has %+v", g.ID, g.Members)
			}
		}
	})
}

// awaitRemoval waits until node id has ended because it was removed, and closes it.
func (c *testCluster) awaitRemoval(id flotilla.NodeID) {
	c.t.Helper()
	select {
	case <-c.hosts[id].Failed():
	case <-time.After(time.Minute):
		c.t.Fatalf("node %d has not learned that it was removed: %+v", id, c.view(2).Topology)
	}
	if err := c.hosts[id].Err(); !errors.Is(err, flotilla.ErrRemoved) {
		c.t.Fatalf("node %d ended with %v", id, err)
	}
	c.close(id)
}

// dataGroupsSettled reports whether every group is settled, data groups with so many voters.
func (c *testCluster) dataGroupsSettled(voters int) bool {
	for g := range c.view(2).Live() {
		if !g.Settled() || g.ID > 0 && len(g.Voters) != voters {
			return false
		}
	}
	return true
}

// wantRejoinRefused checks that a removed node's empty directory does not join under the old id.
func (c *testCluster) wantRejoinRefused(id flotilla.NodeID) {
	c.t.Helper()
	check(c.t, os.RemoveAll(c.DirOf(id)))
	ctx, cancel := context.WithTimeout(c.t.Context(), 10*time.Second)
	defer cancel()
	_, err := flotilla.Open(ctx, c.config(id))
	if flotilla.CodeOf(err) != flotilla.CodeUnsafe {
		c.t.Errorf("the removed node %d joins again: %v", id, err)
	}
}
