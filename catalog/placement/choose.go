package placement

import (
	"flotilla/catalog"
	"flotilla/raft/wire"
)

// Choose returns the voters for a new data group: the eligible nodes with the fewest replicas. There may be none.
func Choose(v *catalog.View) []wire.NodeID { return Found(v, "", 1)[0].Voters }

// Found returns the commands that create n data groups, with their voters and preferred leaders spread over the eligible nodes.
func Found(v *catalog.View, kind string, n int) []catalog.CreateGroup {
	p := planner{roster: newRoster(v)}
	for g := range v.Live() {
		if g.ID != wire.MetadataGroup {
			p.count(&placed{voters: g.Voters, leader: g.Leader})
		}
	}
	want, out := wantedVoters(v, p.roster.countEligible()), make([]catalog.CreateGroup, n)
	for i := range out {
		var g placed
		for len(g.voters) < want {
			g.voters = with(g.voters, p.roster.least(g.voters).id)
		}
		if s := p.leastLeading(&g); s != nil {
			g.leader = s.id
		}
		p.count(&g)
		out[i] = catalog.CreateGroup{Kind: kind, Voters: g.voters, Leader: g.leader}
	}
	return out
}

// Placed reports whether a data group has exactly its wanted members, and enough voters.
func Placed(v *catalog.View, g *catalog.Group) bool {
	return g.Settled() && len(g.Voters) >= wantedVoters(v, newRoster(v).countEligible())
}

func wantedVoters(v *catalog.View, eligible int) int {
	return min(max(int(min(v.Settings.Replication, wire.MaxMembers)), 1), eligible)
}
