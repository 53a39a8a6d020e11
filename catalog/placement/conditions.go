package placement

import (
	"slices"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// Conditions are what the planning node knows about the other nodes besides the catalog: which of
// them are down, unreliable or short of disk space. The planning node is the leader of group 0,
// which decides where the replicas of all groups should be.
//
// Conditions are never stored. Every node keeps its own up to date, so a new leader of group 0 has
// them immediately. The zero value means that all is well.
//
// A node that stays down passes through three lists. It is in Down immediately. It is also in
// Absent once a restart would have ended, and then loses its vote in group 0. It is also in Overdue
// after a configured time, and its voters in the data groups are then replaced by new replicas on
// other nodes.
type Conditions struct {
	// Down are the nodes that the planning node is not connected to. Full are the nodes without
	// disk space for another replica. Both keep their replicas, and get more only if a group needs
	// a voter and no other node is available.
	Down, Full []wire.NodeID
	// Overdue are the nodes of Down that have been down for catalog.View.ReplaceAfter. Their voters
	// are replaced, unless Held exempts them.
	Overdue []wire.NodeID
	// Absent are the nodes of Down that have been down for longer than a restart takes. Like the
	// Overdue nodes, they lose their votes in group 0.
	Absent []wire.NodeID
	// Unsteady are the flapping nodes. Early are the nodes that are back from an outage while other
	// nodes of the same outage are still down. No replica moves to either kind unless it has
	// to move.
	Unsteady, Early []wire.NodeID
	// Tight are the nodes whose disks are filling (Disk.Filling), or close to that. They get more
	// replicas only if a group cannot be spread over the zones otherwise.
	Tight []wire.NodeID
	// Shifts say how many replicas and leaderships each node has gained or lost through rebalancing
	// for load or disk space (Relief). These differences between the nodes' counts are deliberate.
	Shifts []Shift
	// Load has the measured load of the groups and the state of the disks. It may be nil. Only the
	// leader of group 0 measures it, so a new leader is without it at first.
	Load *Load
}

// Equal reports whether c and o lead to the same plans.
func (c Conditions) Equal(o Conditions) bool {
	return slices.Equal(c.Down, o.Down) && slices.Equal(c.Full, o.Full) && slices.Equal(c.Overdue, o.Overdue) &&
		slices.Equal(c.Absent, o.Absent) && slices.Equal(c.Unsteady, o.Unsteady) && slices.Equal(c.Early, o.Early) &&
		slices.Equal(c.Tight, o.Tight) && slices.Equal(c.Shifts, o.Shifts) && c.Load == o.Load
}

// Down returns the members of the cluster that are not alive, for Conditions.Down.
func Down(v *catalog.View, alive func(wire.NodeID) bool) (down []wire.NodeID) {
	for _, n := range v.Topology.Nodes {
		if n.State != catalog.NodeRemoved && !alive(n.ID) {
			down = append(down, n.ID)
		}
	}
	return down
}

// Held returns the nodes that are down but exempt from replacement, because they seem to share a
// temporary cause. Copying their replicas would load the other nodes just when the cluster is
// weakest, and could fill their disks. A shared cause is assumed in two cases:
//   - Two or more nodes are down, and they are at least a third of the cluster. Nodes that have
//     been replaced already or are in maintenance do not count.
//   - All nodes of a zone are down, and the zone has two or more.
func (c Conditions) Held(v *catalog.View) []wire.NodeID {
	if len(c.Down) < 2 {
		return nil
	}
	nodes := newNodeTable(v, c)
	// wanted has the nodes that the catalog still plans as a voter of some data group. Any other
	// node that is down has been replaced already.
	wanted := map[wire.NodeID]bool{}
	for g := range v.Live() {
		for _, n := range g.Voters {
			// Only data groups count, because a vote in group 0 moves without a copy.
			wanted[n] = wanted[n] || g.ID != wire.MetadataGroup
		}
	}

	// The first case. missing has the nodes that are down and count: those that are not replaced,
	// may be given replicas (eligible), and are not in maintenance according to the cluster's
	// settings (Wishes).
	missing := filter(c.Down, func(n wire.NodeID) bool {
		return wanted[n] && nodes.eligible(n) && !slices.Contains(v.Wishes().Maintenance, n)
	})
	if len(missing) >= 2 && 3*len(missing) >= nodes.countEligible() {
		return missing
	}

	// The second case: keep the nodes whose whole zone is down.
	return filter(missing, func(n wire.NodeID) bool {
		zone := slices.DeleteFunc(slices.Clone(nodes), func(other nodeLoad) bool {
			return !other.eligible || !nodes.find(n).sharesZone(&other)
		})
		return len(zone) >= 2 && !slices.ContainsFunc(zone, func(other nodeLoad) bool { return !other.down })
	})
}

// dead returns the nodes whose voters are to be replaced now.
func (c Conditions) dead(v *catalog.View) []wire.NodeID {
	if len(c.Overdue) == 0 {
		return nil
	}
	exempt := slices.Concat(c.Held(v), v.Wishes().Maintenance)
	return filter(c.Overdue, func(n wire.NodeID) bool { return !slices.Contains(exempt, n) })
}

// absent reports whether node n is to lose its vote in group 0. Every node has a replica of that
// group, so a vote moves without a copy, and there is no reason to exempt the Held nodes.
func (c Conditions) absent(v *catalog.View, n wire.NodeID) bool {
	return (slices.Contains(c.Absent, n) || slices.Contains(c.Overdue, n)) &&
		!slices.Contains(v.Wishes().Maintenance, n)
}
