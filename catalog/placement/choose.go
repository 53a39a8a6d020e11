package placement

import (
	"flotilla/catalog"
	"flotilla/raft/wire"
)

// Choose returns the voters for a new data group: the eligible nodes with the fewest replicas. There may be none.
func Choose(v *catalog.View) []wire.NodeID {
	p := newPlanner(v)
	var voters []wire.NodeID
	for len(voters) < p.want {
		voters = with(voters, p.roster.least(voters).id)
	}
	return voters
}

// Placed reports whether a data group has exactly its wanted members, and enough voters.
func Placed(v *catalog.View, g *catalog.Group) bool {
	return g.Settled() && len(g.Voters) >= newPlanner(v).want
}
