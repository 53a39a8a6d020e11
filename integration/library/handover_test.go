//go:build integration

package library_test

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"flotilla"
)

// A node has been away, so the leaders of a quarter of the groups move back to it. Meanwhile all
// nodes propose to all groups, as leaders, as followers and without a replica.
func TestHandOversFailNoProposal(t *testing.T) {
	simulated(t, 4, func(t *testing.T, c *testCluster) {
		const groups = 64
		c.change = func(cfg *flotilla.Config) { cfg.Groups, cfg.Replication = groups, 3 }
		c.openAll()
		c.close(1)
		c.open(1)
		c.awaitReady(1)
		for _, h := range c.hosts {
			for _, id := range h.Groups() {
				_, err := h.Group(id).WaitLeader(t.Context())
				check(t, err)
			}
		}

		misplaced := func(id flotilla.GroupID) bool {
			entry, _ := c.hosts[1].View().FindGroup(id)
			s, _ := c.hosts[1].Replica(id)
			return id != 0 && entry.Leader == 1 && s.Leader != 1
		}
		moving := slices.DeleteFunc(c.hosts[1].Groups(), func(id flotilla.GroupID) bool { return !misplaced(id) })
		if len(moving) < groups/8 {
			t.Fatalf("only %d leaders are left to move", len(moving))
		}

		balancing, balanced := context.WithTimeout(t.Context(), time.Minute)
		var writers sync.WaitGroup
		var acknowledged [groups + 1]atomic.Uint64
		for node, h := range c.hosts {
			for id := flotilla.GroupID(1); id <= groups; id++ {
				writers.Go(func() {
					for ; balancing.Err() == nil; time.Sleep(20 * time.Millisecond) {
						if _, err := h.Group(id).Propose(t.Context(), []byte("1")); err != nil {
							t.Errorf("node %d: %v", node, err)
							return
						}
						acknowledged[id].Add(1)
					}
				})
			}
		}

		often.Wait(balancing, func() bool { return !slices.ContainsFunc(moving, misplaced) })
		if balancing.Err() != nil {
			t.Error("the leaders have not moved back")
		}

		balanced()
		writers.Wait()
		for id := flotilla.GroupID(1); id <= groups; id++ {
			if got, want := sum(t, c.hosts[1], id), acknowledged[id].Load(); got != want {
				t.Errorf("group %d has applied %d commands, and %d were acknowledged", id, got, want)
			}
		}
	})
}

// A leader that has led for a while follows the new preference by itself, and so races the call's
// own request.
func TestTransferWaitsOutTheHandOverThatItCaused(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		const groups = 16
		c.change = func(cfg *flotilla.Config) { cfg.Groups = groups }
		c.openAll()
		for to := flotilla.NodeID(1); to <= 3; to++ {
			sleepFor(t, 3*time.Second)
			for id := flotilla.GroupID(1); id <= groups; id++ {
				check(t, c.hosts[1].Group(id).TransferLeader(t.Context(), to))
			}
		}
	})
}
