//go:build integration

package library_test

import (
	"slices"
	"testing"
	"time"

	"flotilla"
)

// Nodes that stop one by one leave the preferred leaders with shorter logs, so others win the first
// elections.
func TestLeadersReturnSoonAfterAStart(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		const election = time.Second
		c.change = func(cfg *flotilla.Config) {
			cfg.Groups, cfg.Heartbeat, cfg.ElectionTimeout = 130, election/10, election
		}
		misplaced := func(s flotilla.GroupStatus) bool {
			g, _ := c.hosts[1].View().FindGroup(s.ID)
			return s.ID != 0 && s.Leader != g.Leader
		}
		c.openAll()
		time.Sleep(5 * election)
		for id := range flotilla.NodeID(3) {
			c.close(id + 1)
		}

		c.openAll()
		time.Sleep(2 * election)
		if replicas := c.hosts[1].Replicas(); slices.ContainsFunc(replicas, misplaced) {
			t.Errorf("two election timeouts after the last election, only %d of 131 groups have their preferred leaders",
				len(slices.DeleteFunc(replicas, misplaced)))
		}
	})
}
