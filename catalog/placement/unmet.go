package placement

import (
	"slices"

	"flotilla/catalog"
	"flotilla/internal/cluster/voters"
	"flotilla/raft/wire"
)

// Unmet lists the groups that are not safe from the loss of a zone, or that cannot be placed as
// their settings (catalog.Wishes) ask. Each list of groups is sorted by id.
type Unmet struct {
	// AtRisk has, for each zone, the groups that would lose their majority if the zone failed. It
	// is empty unless there are two zones or more.
	AtRisk map[string][]wire.GroupID
	// Voters and ReadReplicas have the groups that cannot get their configured number of voters or
	// read replicas, because there are too few nodes.
	Voters, ReadReplicas []wire.GroupID
	// LeaderZones has the groups whose settings confine the leader to certain zones, while no node
	// in those zones is both up and eligible for replicas.
	LeaderZones []wire.GroupID
}

// Unmet checks the cluster v against its zones and settings. A setting is listed only if the
// available nodes cannot meet it, and not while replicas are merely still moving. AtRisk goes by
// the present voters instead, so it lists a group until the move that ends the risk is complete.
func (c Conditions) Unmet(v *catalog.View) (u Unmet) {
	if !v.Upgraded { // the catalog's older format has no zones and settings
		return u
	}
	p := newPlanner(v, c)
	// up are the nodes that are reachable and may be given replicas.
	up := slices.DeleteFunc(slices.Clone(p.nodeTable), func(node nodeLoad) bool {
		return !node.eligible || node.down
	})
	var zones []string
	for _, node := range p.nodeTable {
		if node.state != catalog.NodeRemoved && node.zone != "" && !slices.Contains(zones, node.zone) {
			zones = append(zones, node.zone)
		}
	}

	u.AtRisk = map[string][]wire.GroupID{}
	if len(zones) >= 2 {
		for g := range v.Live() {
			for _, zone := range p.fatalZones(g.Members.Voters) {
				u.AtRisk[zone] = append(u.AtRisk[zone], g.ID)
			}
		}
	}

	// p.data are all live groups but group 0. g.want is the number of voters that the planner aims
	// at, given the nodes that there are.
	for i := range p.data {
		g := &p.data[i]
		// Too few voters are reported only if an operator has set their number, for the group or
		// for the cluster. 0 means that it is not set.
		configured := g.Wishes.Replication > 0 || v.Wishes().Replication > 0
		if configured && g.want < int(v.ReplicationOf(g.Group)) {
			u.Voters = append(u.Voters, g.ID)
		}
		if n := int(g.Wishes.ReadReplicas); n > 0 && g.want+n > len(up) {
			u.ReadReplicas = append(u.ReadReplicas, g.ID)
		}
		if len(g.leaderZones) > 0 && !slices.ContainsFunc(up, func(node nodeLoad) bool { return p.mayLead(g, &node) }) {
			u.LeaderZones = append(u.LeaderZones, g.ID)
		}
	}
	return u
}

// fatalZones returns the zones without which the voters ids have no quorum.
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
