package placement

import (
	"slices"

	"flotilla/catalog"
	"flotilla/raft/voters"
	"flotilla/raft/wire"
)

// Unmet lists the groups whose placement falls short, for the cluster's status. Such a group would
// not survive the loss of a zone, or cannot be placed as its settings ask. A zone is a set of nodes
// that may fail together. Each list of groups is sorted by id.
type Unmet struct {
	// AtRisk lists, for each zone, the groups that would lose their majority if the zone failed. It
	// is empty unless there are two zones or more.
	AtRisk map[string][]wire.GroupID
	// Voters and ReadReplicas list the groups that cannot get their configured number of voters or
	// read replicas, because there are too few nodes.
	Voters, ReadReplicas []wire.GroupID
	// LeaderZones lists the groups whose settings confine the leader to certain zones, but which
	// have no possible leader there. A possible leader is a node that is up and may be given
	// replicas.
	LeaderZones []wire.GroupID
}

// Unmet returns the groups in the catalog v whose placement falls short, given the nodes' current
// conditions c.
//
// A group is listed for a setting only if the available nodes cannot meet it. It is not listed just
// because its replicas are still moving. AtRisk is different: it looks at the group's actual
// voters, so it lists a group until the move that ends the risk is complete.
func (c Conditions) Unmet(v *catalog.View) (u Unmet) {
	p := newPlanner(v, c)
	// The planner's nodeTable describes every node. up are the nodes that are reachable, and may be
	// given replicas (eligible).
	up := slices.DeleteFunc(slices.Clone(p.nodeTable), func(node plannedNode) bool {
		return !node.eligible || node.down
	})
	u.AtRisk = p.groupsAtRisk()

	// p.data lists all groups except group 0. g.targetVoters is the number of voters that the
	// planner aims at, which is less than the configured number if there are too few nodes.
	for i := range p.data {
		g := &p.data[i]
		// Too few voters are reported only if an operator has set their number, for the group or
		// for the cluster. A Replication of 0 means that it is not set.
		configured := g.Settings.Replication > 0 || v.ClusterSettings().Replication > 0
		if configured && g.targetVoters < int(v.ReplicationOf(g.Group)) {
			u.Voters = append(u.Voters, g.ID)
		}
		if n := int(g.Settings.ReadReplicas); n > 0 && g.targetVoters+n > len(up) {
			u.ReadReplicas = append(u.ReadReplicas, g.ID)
		}
		if len(g.leaderZones) > 0 &&
			!slices.ContainsFunc(up, func(node plannedNode) bool { return p.mayLead(g, &node) }) {
			u.LeaderZones = append(u.LeaderZones, g.ID)
		}
	}
	return u
}

// groupsAtRisk returns the value of Unmet.AtRisk.
func (p *planner) groupsAtRisk() map[string][]wire.GroupID {
	var zones []string
	for _, node := range p.nodeTable {
		if node.state != catalog.NodeRemoved && node.zone != "" && !slices.Contains(zones, node.zone) {
			zones = append(zones, node.zone)
		}
	}

	atRisk := map[string][]wire.GroupID{}
	if len(zones) < 2 {
		return atRisk
	}
	for g := range p.v.Live() {
		for _, zone := range p.fatalZones(g.Members.Voters) {
			atRisk[zone] = append(atRisk[zone], g.ID)
		}
	}
	return atRisk
}

// fatalZones returns each zone whose failure would leave the voters ids without a quorum.
func (p *planner) fatalZones(ids []wire.NodeID) (zones []string) {
	for _, id := range ids {
		node := p.nodeTable.find(id)
		if node == nil || slices.Contains(zones, node.zone) {
			continue
		}
		// Count the voters as if node's whole zone were down.
		without := voters.Count(ids, func(n wire.NodeID) voters.Facts {
			other := p.nodeTable.find(n)
			return voters.Facts{Down: other != nil && node.sharesZone(other)}
		})
		if !without.HasQuorum() {
			zones = append(zones, node.zone)
		}
	}
	return zones
}
