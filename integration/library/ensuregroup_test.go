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

// Calls whose deadlines end at any point leave only groups that the caller has named, and
// repeating them creates each group once.
func TestEnsureGroupWithShortDeadlines(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		c.makeMetaLeader(1, 2, 3)
		admin := c.hosts[2].Admin()
		want := c.hosts[2].Groups()

		var failed []flotilla.GroupID
		for n := range 40 {
			id := flotilla.GroupID(1000 + 7*n)
			want = append(want, id)
			ctx, cancel := context.WithTimeout(t.Context(), time.Duration(n)*200*time.Microsecond)
			if admin.EnsureGroup(ctx, id, "", nil) != nil {
				failed = append(failed, id)
			}
			cancel()
		}

		sleepFor(t, time.Second)
		createdUntold := 0
		for _, id := range failed {
			if slices.Contains(c.hosts[1].Groups(), id) {
				createdUntold++
			}
			check(t, c.hosts[3].Admin().EnsureGroup(t.Context(), id, "", nil))
		}
		t.Logf("%d calls failed, of which %d had created their group", len(failed), createdUntold)
		if createdUntold == 0 {
			t.Fatal("no deadline ended between a proposal and its answer")
		}

		sleepFor(t, time.Second)
		if got := c.hosts[1].Groups(); !slices.Equal(got, want) {
			t.Fatalf("the groups are %v, want %v", got, want)
		}
		for _, id := range failed {
			if got := add(t, c.hosts[2], id, 1); got != 1 {
				t.Errorf("group %d counts %d, want 1", id, got)
			}
		}
	})
}

// All nodes create the same groups at once, each with other voters, while an older version leads
// group 0. The groups keep their data through a repetition and a restart, and the ids that the
// cluster chooses go round them.
func TestEnsureGroupAtAllNodes(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.runAs(level.MinServing, 1)
		c.openAll()
		c.makeMetaLeader(1, 2, 3)
		own := []flotilla.GroupID{4, 499_999}
		ensureEverywhere := func() {
			var calls sync.WaitGroup
			for node, h := range c.hosts {
				for _, id := range own {
					calls.Go(func() {
						if err := h.Admin().EnsureGroup(t.Context(), id, "", []flotilla.NodeID{node}); err != nil {
							t.Errorf("group %d at node %d: %v", id, node, err)
						}
					})
				}
			}
			calls.Wait()
		}

		for round := uint64(1); round <= 2; round++ {
			ensureEverywhere()
			for _, id := range own {
				if got := add(t, c.hosts[2], id, 1); got != round {
					t.Fatalf("group %d counts %d, want %d", id, got, round)
				}
			}
			c.restartOnly(1, 2, 3)
		}

		admin := c.hosts[2].Admin()
		made, err := admin.CreateGroups(t.Context(), "", 2)
		if err != nil || !slices.Equal(made, []flotilla.GroupID{3, 5}) {
			t.Fatalf("the cluster chose %v, %v; want 3 and 5", made, err)
		}

		check(t, admin.DeleteGroup(t.Context(), 499_999))
		err = c.hosts[3].Admin().EnsureGroup(t.Context(), 499_999, "", nil)
		if flotilla.CodeOf(err) != flotilla.CodeConflict {
			t.Fatalf("a deleted id: %v", err)
		}
	})
}
