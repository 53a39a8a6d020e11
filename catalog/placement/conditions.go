package placement

import (
	"slices"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// Conditions are what the planning node knows about the other nodes besides the catalog: which of
// them are down, unreliable or short of disk space. The planning node is the leader of group 0,
// which decides where the replicas of all groups should be. All other groups are called
// data groups.
//
// Conditions are never stored. Every node keeps its own up to date, so a new leader of group 0 has
// them immediately. The zero value means that all is well.
//
// A node that stays down enters three lists, one after the other:
//
//  1. It is in Down immediately.
//  2. It is also in Absent once it has been down for longer than a restart takes. It then loses its
//     vote in group 0.
//  3. It is also in Overdue after a configured time. Its voters and read replicas in the data
//     groups are then replaced by new replicas on other nodes.
//
// Steps 2 and 3 have no effect on a node that an operator has put into maintenance. Those nodes are
// listed in the cluster's settings.
type Conditions struct {
	// Down are the nodes that the planning node is not connected to. Full are the nodes without
	// disk space for another replica. Both keep their replicas, and get more only if a group needs
	// a voter and no other node is available.
	Down, Full []wire.NodeID
	// ReachedByOthers are the nodes of Down to which another node is connected. They are alive, so
	// they enter no further list, and are no sign of a shared outage.
	ReachedByOthers []wire.NodeID
	// Overdue are the nodes of Down that have been down for catalog.View.ReplaceAfter, or are
	// Absent while a node has joined in their place. Their voters and read replicas are replaced,
	// unless Held exempts them.
	Overdue []wire.NodeID
	// Absent are the nodes of Down that have been down for longer than a restart takes. Like the
	// Overdue nodes, they lose their votes in group 0.
	Absent []wire.NodeID
	// Unsteady are the nodes that keep going down and coming back. Early are the nodes that are
	// back from an outage while other nodes of the same outage are still down. A replica is moved
	// to either kind only if it cannot stay where it is.
	Unsteady, Early []wire.NodeID
	// Tight are the nodes whose free disk space is below or near the minimum (Disk.Filling). They
	// get more replicas only if a group cannot be spread over the zones otherwise.
	Tight []wire.NodeID
	// Shifts say how many replicas and leaderships each node has gained or lost through moves that
	// balance load or disk space. The planner normally evens out the nodes' counts, but must not
	// undo these differences.
	Shifts []Shift
	// Load has the measured load of the groups and the state of the disks. It may be nil. Only the
	// leader of group 0 measures it, so a new leader is without it at first.
	Load *Load
}

// Equal reports whether c and o lead to the same plans.
func (c Conditions) Equal(o Conditions) bool {
	return slices.Equal(c.Down, o.Down) && slices.Equal(c.Full, o.Full) && slices.Equal(c.Overdue, o.Overdue) &&
		slices.Equal(c.Absent, o.Absent) && slices.Equal(c.Unsteady, o.Unsteady) && slices.Equal(c.Early, o.Early) &&
		slices.Equal(c.Tight, o.Tight) && slices.Equal(c.Shifts, o.Shifts) && c.Load == o.Load &&
		slices.Equal(c.ReachedByOthers, o.ReachedByOthers)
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
	if len(c.ReachedByOthers) > 0 {
		c.Down = filter(c.Down, func(n wire.NodeID) bool { return !slices.Contains(c.ReachedByOthers, n) })
	}
	if len(c.Down) < 2 {
		return nil
	}
	nodes := newNodeTable(v, c)
	// wanted has the nodes that are planned as voters or read replicas of some data group.
	// (g.Voters and g.Learners are the planned members, not the actual ones.) A node that is down
	// and not in wanted has been replaced already.
	wanted := map[wire.NodeID]bool{}
	for g := range v.Live() {
		// Only data groups count, because a vote in group 0 moves without a copy.
		if g.ID == wire.MetadataGroup {
			continue
		}
		for _, n := range g.Voters {
			wanted[n] = true
		}
		// A learner that was placed by hand is never replaced, so its node would count forever.
		if g.Settings.ReadReplicas > 0 {
			for _, n := range g.Learners {
				wanted[n] = true
			}
		}
	}

	// missing has the nodes that count for both cases: they are down, not yet replaced, eligible to
	// hold replicas, and not in maintenance. The first case applies if they are at least a third of
	// the eligible nodes.
	missing := filter(c.Down, func(n wire.NodeID) bool {
		return wanted[n] && nodes.eligible(n) && !slices.Contains(v.ClusterSettings().Maintenance, n)
	})
	if len(missing) >= 2 && 3*len(missing) >= nodes.countEligible() {
		return missing
	}

	// The second case: return those of the missing nodes whose whole zone is down.
	return filter(missing, nodes.wholeZoneDown)
}

// wholeZoneDown reports whether n's zone has two or more eligible nodes, and all of them are down.
func (r nodeTable) wholeZoneDown(n wire.NodeID) bool {
	node := r.find(n)
	inZone := 0
	for i := range r {
		other := &r[i]
		if !other.eligible || !node.sharesZone(other) {
			continue
		}
		if !other.down {
			return false
		}
		inZone++
	}
	return inZone >= 2
}

// dead returns the nodes whose replicas are to be replaced now: those that are Overdue, and neither
// Held nor in maintenance.
func (c Conditions) dead(v *catalog.View) []wire.NodeID {
	if len(c.Overdue) == 0 {
		return nil
	}
	exempt := slices.Concat(c.Held(v), v.ClusterSettings().Maintenance)
	return filter(c.Overdue, func(n wire.NodeID) bool { return !slices.Contains(exempt, n) })
}

// absent reports whether node n is to lose its vote in group 0. Every node has a replica of that
// group, so a vote moves without a copy, and there is no reason to exempt the Held nodes.
func (c Conditions) absent(v *catalog.View, n wire.NodeID) bool {
	return (slices.Contains(c.Absent, n) || slices.Contains(c.Overdue, n)) &&
		!slices.Contains(v.ClusterSettings().Maintenance, n)
}
