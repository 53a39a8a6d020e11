package placement

import (
	"slices"

	"flotilla/catalog"
	"flotilla/internal/cluster/voters"
	"flotilla/raft/wire"
)

// Unmet lists where a cluster falls short of its zones and settings (catalog.Wishes). Groups are by
// rising id.
type Unmet struct {
	// AtRisk has, for each zone, the groups that would lose their majority if the zone failed. It
	// is empty unless there are two zones or more.
	AtRisk map[string][]wire.GroupID
	// Voters and ReadReplicas have the groups that cannot get their configured number of voters or
	// read replicas, because there are too few nodes.
	Voters, ReadReplicas []wire.GroupID
	// LeaderZones has the groups in whose leader zones no eligible node is up.
	LeaderZones []wire.GroupID
}

// Unmet checks v against its zones and settings. It does not list a setting that moves under way
// will meet, but it lists a risk until the risk has passed.
func (c Conditions) Unmet(v *catalog.View) (u Unmet) {
	if !v.Upgraded { // only an upgraded cluster has zones and settings
		return u
	}
	p := newPlanner(v, c)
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

	for i := range p.data {
		g := &p.data[i]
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
