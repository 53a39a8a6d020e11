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
	// AtRisk has for each zone the groups that would lose their majority with it. It is empty
	// unless there are two zones or more.
	AtRisk map[string][]wire.GroupID
	// Voters and ReadReplicas have the groups that cannot get as many of those as are configured,
	// for lack of nodes.
	Voters, ReadReplicas []wire.GroupID
	// LeaderZones has the groups in whose leader zones no eligible node is up.
	LeaderZones []wire.GroupID
}

// Unmet checks v. Settings that moves under way will meet are not listed, but a risk is listed
// until it has passed.
func (c Conditions) Unmet(v *catalog.View) (u Unmet) {
	if !v.Upgraded { // so it has neither zones nor settings
		return u
	}
	p := newPlanner(v, c)
	up := slices.DeleteFunc(slices.Clone(p.nodeTable), func(s nodeLoad) bool {
		return !s.eligible || s.down
	})
	var zones []string
	for _, s := range p.nodeTable {
		if s.state != catalog.NodeRemoved && s.zone != "" && !slices.Contains(zones, s.zone) {
			zones = append(zones, s.zone)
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
		if len(g.leaderZones) > 0 && !slices.ContainsFunc(up, func(s nodeLoad) bool { return p.mayLead(g, &s) }) {
			u.LeaderZones = append(u.LeaderZones, g.ID)
		}
	}
	return u
}

// fatalZones returns the zones without which the voters ids have no quorum.
func (p *planner) fatalZones(ids []wire.NodeID) (zones []string) {
	for _, id := range ids {
		s := p.nodeTable.find(id)
		if s == nil || slices.Contains(zones, s.zone) {
			continue
		}
		without := voters.Count(ids, func(n wire.NodeID) voters.Facts {
			other := p.nodeTable.find(n)
			return voters.Facts{Down: other != nil && s.sharesZone(other)}
		})
		if !without.HasQuorum() {
			zones = append(zones, s.zone)
		}
	}
	return zones
}
