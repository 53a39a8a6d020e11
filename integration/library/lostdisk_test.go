//go:build integration

package library_test

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla"
)

func TestNodeWithTheOnlyReplicaWaitsUntilItsDiskIsGivenUp(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) { cfg.Groups, cfg.Replication = 1, 1 }
		c.openAll()
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()
		check(t, c.hosts[1].Admin().EnsureGroup(ctx, 9, "", []flotilla.NodeID{3}))
		add(t, c.hosts[3], 9, 5)
		c.wipe(3)
		waiting := c.open(3)

		brief, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		if err := waiting.WaitReady(brief); err == nil || !strings.Contains(err.Error(), "no majority in group 9") {
			t.Fatalf("the wait of node 3 ends with: %v", err)
		}
		for _, id := range []flotilla.NodeID{1, 3} {
			if got := c.hosts[id].Health().Waiting; !slices.Equal(got, []flotilla.NodeID{3}) {
				t.Errorf("node %d says that nodes %v wait", id, got)
			}
		}
		if err := waiting.GiveUpDisks(ctx, 1, 2); flotilla.CodeOf(err) != flotilla.CodeUnsafe {
			t.Errorf("the empty node gives up the others: %v", err)
		}

		check(t, c.hosts[1].GiveUpDisks(ctx, 3))
		check(t, c.hosts[1].Admin().ForceDeleteGroup(ctx, 9))
		c.awaitReady(3)
		if got := c.hosts[1].Health().Waiting; len(got) > 0 {
			t.Errorf("nodes %v still wait", got)
		}
	})
}
