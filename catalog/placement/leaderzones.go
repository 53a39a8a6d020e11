package placement

import (
	"math/bits"
	"slices"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// The planner chooses a group's preferred leader from its leader zones. But while that node cannot
// lead, an election or a stopping node chooses another, and neither knows of zones. A leader that
// finds itself outside the zones therefore hands over to a stand-in within them.
//
// The leader decides this, and not the planner, because only the leader knows which replicas are
// behind or unfit. It also takes no change of the catalog, so it works without group 0.

// leaderZonesOf returns the zones in which the data group g should be led, or none for anywhere.
func leaderZonesOf(v *catalog.View, g *catalog.Group) []string {
	if len(g.Settings.LeaderZones) > 0 {
		return g.Settings.LeaderZones
	}
	return v.ClusterSettings().LeaderZones
}

// StandIns returns the voters in g's leader zones to which leader should hand over while the
// preferred leader cannot take over. There are none if leader is in those zones itself, or is the
// preferred one. Group 0 may be led anywhere.
func StandIns(v *catalog.View, g *catalog.Group, leader wire.NodeID) []wire.NodeID {
	zones := leaderZonesOf(v, g)
	if len(zones) == 0 || g.Leader == leader || g.ID == wire.MetadataGroup {
		return nil
	}
	if own, _ := v.Topology.Find(leader); slices.Contains(zones, own.Zone) {
		return nil
	}
	return filter(g.Voters, func(n wire.NodeID) bool {
		node, _ := v.Topology.Find(n)
		return node.State == catalog.NodeActive && slices.Contains(zones, node.Zone)
	})
}

// standIn returns one of the StandIns that is willing to lead, or NoNode.
func (d *stepInput) standIn() wire.NodeID {
	willing := filter(StandIns(d.v, d.g, d.w.Self), d.willingToLead)
	if len(willing) == 0 {
		return wire.NoNode
	}
	// Spread the groups by Fibonacci hashing. One node's groups tend to have ids at regular steps,
	// so the id's remainder could send them all to the same stand-in.
	const goldenRatio = 0x9e3779b97f4a7c15
	hash := uint64(d.g.ID) * goldenRatio
	position, _ := bits.Mul64(hash, uint64(len(willing)))
	return willing[position]
}
