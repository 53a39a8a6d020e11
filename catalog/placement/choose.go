package placement

import (
	"slices"

	"flotilla/catalog"
	"flotilla/raft/membership"
	"flotilla/raft/wire"
)

// Chooser spreads the voters and preferred leaders of new data groups over the eligible nodes. It is not safe for concurrent use.
type Chooser struct{ p planner }

// NewChooser counts what the nodes of v have already.
func NewChooser(v *catalog.View) *Chooser {
	p := planner{v: v, roster: newRoster(v)}
	p.want = wantedVoters(v, p.roster.countEligible())
	for g := range v.Live() {
		if g.ID != wire.MetadataGroup {
			p.count(&placed{voters: g.Voters, leader: g.Leader})
		}
	}
	return &Chooser{p}
}

// Fits reports whether v has the nodes that c chooses from.
func (c *Chooser) Fits(v *catalog.View) bool {
	return slices.Equal(v.Topology.Nodes, c.p.v.Topology.Nodes)
}

// Next returns the command that creates one more group, and counts that group.
func (c *Chooser) Next(kind string) catalog.CreateGroup {
	var g placed
	for len(g.voters) < c.p.want {
		g.voters = membership.With(g.voters, c.p.roster.least(g.voters).id)
	}
	if s := c.p.leastLeading(&g); s != nil {
		g.leader = s.id
	}
	c.p.count(&g)
	return catalog.CreateGroup{Kind: kind, Voters: g.voters, Leader: g.leader}
}

// Placed reports whether a data group has exactly its wanted members, and enough voters.
func Placed(v *catalog.View, g *catalog.Group) bool {
	return g.Settled() && len(g.Voters) >= wantedVoters(v, newRoster(v).countEligible())
}

func wantedVoters(v *catalog.View, eligible int) int {
	return min(max(int(min(v.Settings.Replication, wire.MaxMembers)), 1), eligible)
}
