package library_test

import (
	"slices"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog/placement"
)

// awaitSettled waits until node 1 sees every data group settled with so many voters.
func (c *testCluster) awaitSettled(voters int, also func(g flotilla.GroupID, voters []flotilla.NodeID) bool) {
	c.t.Helper()
	eventually(c.t, "the groups are placed", func() bool {
		for g := range c.hosts[1].View().Live() {
			if !g.Settled() || g.ID > 0 && len(g.Voters) != voters || also != nil && !also(g.ID, g.Voters) {
				return false
			}
		}
		return true
	})
}

func TestZonesSurviveAndDeadNodesAreReplaced(t *testing.T) {
	simulated(t, 6, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) { cfg.Groups, cfg.Zone = 4, []string{"a", "b", "c"}[(cfg.NodeID-1)/2] }
		c.openAll()
		admin := c.hosts[1].Admin()
		eventually(t, "leaders are wanted in zone b", func() bool {
			return admin.Set(t.Context(), "leader-zones", "b") == nil
		})
		check(t, admin.Set(t.Context(), "replace-after", "5s"))
		c.awaitSettled(3, func(id flotilla.GroupID, _ []flotilla.NodeID) bool {
			at3, _ := c.hosts[3].Replica(id)
			at4, _ := c.hosts[4].Replica(id)
			return len((placement.Conditions{}).Unmet(c.hosts[1].View()).AtRisk) == 0 &&
				(id == 0 || at3.Leader == 3 || at4.Leader == 4)
		})

		before := c.hosts[1].View()
		for _, id := range []flotilla.NodeID{3, 4} {
			c.Kill(id)
		}

		sleepFor(t, 3*time.Second)
		for g := range flotilla.GroupID(4) {
			add(t, c.hosts[1], g+1, 1)
		}

		sleepFor(t, 5*time.Second)
		wantNoCopies := func(event string) {
			for g := range c.hosts[1].View().Live() {
				if was, _ := before.FindGroup(g.ID); g.ID != 0 && !slices.Equal(g.Voters, was.Voters) {
					t.Errorf("%s has moved group %d from %v to %v", event, g.ID, was.Voters, g.Voters)
				}
			}
		}
		wantNoCopies("the loss of a zone")
		eventually(t, "only the living vote in group 0", func() bool {
			meta, _ := c.hosts[1].View().FindGroup(0)
			return slices.Equal(meta.Members.Voters, []flotilla.NodeID{1, 2, 5, 6})
		})

		c.open(3)
		sleepFor(t, 2*time.Second)
		wantNoCopies("the return of the zone's first node")
		c.awaitSettled(3, func(_ flotilla.GroupID, voters []flotilla.NodeID) bool {
			return !slices.Contains(voters, 4)
		})
		if risks := (placement.Conditions{}).Unmet(c.hosts[1].View()).AtRisk; len(risks) > 0 {
			t.Errorf("after node 4 was replaced, at risk are %v", risks)
		}

		c.open(4)
		eventually(t, "node 4 is used again", func() bool {
			return slices.ContainsFunc(c.hosts[4].Replicas(), func(r flotilla.GroupStatus) bool {
				g, _ := c.hosts[4].View().FindGroup(r.ID)
				return r.ID > 0 && g.Settled() && slices.Contains(g.Voters, 4) && sum(t, c.hosts[4], r.ID) == 1
			})
		})
	})
}
