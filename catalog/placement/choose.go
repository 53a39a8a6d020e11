package placement

import (
	"slices"

	"flotilla/catalog"
	"flotilla/raft/voters"
	"flotilla/raft/wire"
)

// Chooser spreads the voters and preferred leaders of new data groups (all but group 0) over the
// nodes that may be given replicas. It is not safe for concurrent use.
type Chooser struct {
	p          *planner
	conditions Conditions
}

// NewChooser returns a Chooser that starts from the replicas and leaders which the nodes in the
// catalog v already have. It avoids the nodes which are down or full, as long as there are enough
// others.
func (c Conditions) NewChooser(v *catalog.View) *Chooser {
	p := newPlanner(v, c)
	// The planner has counted the existing groups for each node. A Chooser needs only those counts,
	// so drop the list of the groups.
	p.data = nil
	return &Chooser{p, c}
}

// Fits reports whether c can still be used with the catalog v: the nodes and the cluster's settings
// are the same as when c was made.
func (c *Chooser) Fits(v *catalog.View) bool {
	return slices.Equal(v.Topology.Nodes, c.p.v.Topology.Nodes) && v.ClusterSettings().Equal(c.p.v.ClusterSettings())
}

// Conditions returns the conditions under which c chooses.
func (c *Chooser) Conditions() Conditions { return c.conditions }

// Next returns the command that creates one more group, whose state machine is of the given kind.
// It adds the group's voters and leader to the counts of their nodes, so that later calls take them
// into account.
func (c *Chooser) Next(kind string) catalog.CreateGroup { return c.NextOfSize(kind, 0) }

// NextOfSize is like Next, for a group that has its own replication. 0 stands for the cluster's.
func (c *Chooser) NextOfSize(kind string, replication uint64) catalog.CreateGroup {
	g := c.p.newPlannedGroup(&catalog.Group{Settings: catalog.GroupSettings{Replication: replication}})
	g.voters = c.p.chooseVoters(&g)
	if s := c.p.bestLeader(&g); s != nil {
		g.leader = s.id
	}
	c.p.count(&g)
	return catalog.CreateGroup{Kind: kind, Voters: g.voters, Leader: g.leader}
}

// Decides reports whether a group whose voters are the nodes in ids has a quorum, that is, whether
// a majority of them is up.
func (c Conditions) Decides(ids []wire.NodeID) bool {
	return voters.Count(ids, func(n wire.NodeID) voters.Facts {
		return voters.Facts{Down: slices.Contains(c.Down, n)}
	}).HasQuorum()
}

// Placed reports whether the data group g has exactly the members that were planned for it, and
// enough voters. Enough is its configured number, or one on each node that may be given replicas if
// there are fewer such nodes.
func Placed(v *catalog.View, g *catalog.Group) bool {
	return g.Settled() && len(g.Voters) >= wantedVoters(v, g, newNodeTable(v, Conditions{}).countEligible())
}
