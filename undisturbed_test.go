package flotilla_test

import (
	"errors"
	"maps"
	"testing"
	"time"

	"flotilla"
)

// groupTerms returns the term of each group at node id.
func (c *testCluster) groupTerms(id flotilla.NodeID) map[flotilla.GroupID]flotilla.Term {
	terms := map[flotilla.GroupID]flotilla.Term{}
	for _, g := range c.hosts[id].Status().Groups {
		terms[g.ID] = g.Term
	}
	return terms
}

// TestCatchUpElectsNobody: a follower returns and gets a snapshot that takes several election timeouts. Writes go on, and no term rises.
func TestCatchUpElectsNobody(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) {
			cfg.NewMachine = func(flotilla.GroupID) flotilla.StateMachine { return &largeCounter{} }
			cfg.Groups, cfg.SnapshotThreshold, cfg.SnapshotRate, cfg.SnapshotChunk = 1, 4<<10, 256<<10, 4<<10
		}
		c.openAll()
		c.close(3)
		eventually(t, "snapshots are made", func() bool {
			add(t, c.hosts[1], 1, 1)
			return c.hosts[1].Stats().Engine.SnapshotsMade > 0 && c.hosts[2].Stats().Engine.SnapshotsMade > 0
		})
		before := c.groupTerms(1)
		returned := c.open(3)
		eventually(t, "node 3 installs a snapshot", func() bool {
			add(t, c.hosts[1], 1, 1)
			time.Sleep(50 * time.Millisecond)
			return returned.Stats().Engine.SnapshotsInstalled > 0
		})
		if after := c.groupTerms(1); !maps.Equal(before, after) {
			t.Errorf("terms were %v, are %v", before, after)
		}
	})
}

// TestRemovedNodeElectsNobody: a node that was removed while it was down starts again and is told so. No term rises.
func TestRemovedNodeElectsNobody(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		c.lead(1, 2, 3)
		c.close(3)
		check(t, c.hosts[1].Admin().RemoveNode(t.Context(), 3, flotilla.Gently))
		eventually(t, "two nodes vote", func() bool { return c.fits(2) })
		time.Sleep(15 * time.Second) // leaders are balanced
		before := c.groupTerms(1)
		if h, err := flotilla.Open(t.Context(), c.config(3)); !errors.Is(err, flotilla.ErrRemoved) {
			check(t, err)
			c.hosts[3] = h
			c.awaitRemoval(3)
		}
		if after := c.groupTerms(1); !maps.Equal(before, after) {
			t.Errorf("terms were %v, are %v", before, after)
		}
	})
}
