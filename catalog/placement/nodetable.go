package placement

import (
	"cmp"
	"slices"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// nodeLoad is the planner's entry for one node: its condition, and the load that it will have under
// the plan so far.
type nodeLoad struct {
	id    wire.NodeID
	state catalog.NodeState
	// registered says that the node has a generation, so it has run at least once.
	registered bool
	// eligible says that the node may be given replicas.
	eligible bool
	// down, full and lowOnSpace come from Conditions. dead says that the node is down and its
	// voters are to be replaced.
	down, full, lowOnSpace, dead bool
	zone                         string
	// absent says that the node is down and is to lose its vote in group 0. unstable says that it
	// is flapping, or back early from an outage.
	absent, unstable bool
	// replicas and leads count the data groups that want the node as a member and as their leader.
	// load adds up the weights of those groups, by measure: work of its replicas, bytes of its
	// replicas, and work of its leaderships. shift is the part of the two counts that comes from
	// rebalancing for load, and is intended.
	replicas, leads int
	load            [measures]int64
	shift           Shift
	// baseDisk is the node's disk as it would be without the replicas whose sizes are known. It is
	// valid if measured is set.
	baseDisk Disk
	measured bool
	// shedding counts the replicas that the node has but is not to keep.
	shedding int
}

// disk returns the node's disk as it will be with its wanted replicas. A disk that was not measured
// counts as having ample space.
func (node *nodeLoad) disk() Disk {
	if !node.measured {
		return Disk{Room: 1 << 60}
	}
	return node.baseDisk.with(node.load[replicaBytes])
}

// hasSpaceFor reports whether node can take a replica of g and still be far from filling.
func (node *nodeLoad) hasSpaceFor(g *plannedGroup) bool {
	return !node.lowOnSpace && !node.disk().with(g.Bytes).lowOnSpace()
}

// hasMoreReplicas reports whether a replica should move from node to other to even out their
// numbers. That takes a difference of two, because with a difference of one a move would just swap
// the numbers. A difference that comes from rebalancing for load (shift) does not count.
func (node *nodeLoad) hasMoreReplicas(other *nodeLoad) bool {
	return node.replicas-other.replicas >= 2+max(node.shift.Replicas-other.shift.Replicas, 0)
}

// leadsMore is like hasMoreReplicas, for leaderships.
func (node *nodeLoad) leadsMore(other *nodeLoad) bool {
	return node.leads-other.leads >= 2+max(node.shift.Leads-other.shift.Leads, 0)
}

// acceptsOptionalMove reports whether the node may be given a replica that could stay where it is.
func (node *nodeLoad) acceptsOptionalMove() bool {
	return node.eligible && !node.down && !node.full && !node.unstable
}

// deadFor reports whether a voter of g on node is to be replaced.
func (node *nodeLoad) deadFor(g *plannedGroup) bool { return node.dead || g.meta && node.absent }

// sharesZone reports whether node and other may fail together. A node without a zone fails
// alone.
func (node *nodeLoad) sharesZone(other *nodeLoad) bool {
	return node.zone != "" && node.zone == other.zone
}

// nodeTable has an entry for each node of the topology, sorted by id.
type nodeTable []nodeLoad

func newNodeTable(v *catalog.View, c Conditions) nodeTable {
	r := make(nodeTable, len(v.Topology.Nodes))
	for i, n := range v.Topology.Nodes {
		r[i] = nodeLoad{
			id:         n.ID,
			state:      n.State,
			registered: n.Generation != 0,
			eligible:   v.Eligible(n),
			zone:       n.Zone,
			down:       slices.Contains(c.Down, n.ID),
			full:       slices.Contains(c.Full, n.ID),
			lowOnSpace: slices.Contains(c.Tight, n.ID),
			absent:     c.absent(v, n.ID),
			unstable:   slices.Contains(c.Unsteady, n.ID) || slices.Contains(c.Early, n.ID),
		}
	}

	// If the operator has turned off balancing by load, the earlier shifts are ignored, so the
	// numbers are evened out again.
	if !v.Wishes().CountOnly {
		r.setShifts(c.Shifts)
	}
	return r
}

// setShifts gives the nodes their shifts. The shifts of removed nodes are spread over the other
// nodes that have a shift, so that the sum stays near 0. Otherwise a new node would get too many
// replicas or too few.
func (r nodeTable) setShifts(shifts []Shift) {
	var shifted []*nodeLoad
	var sum Shift
	for _, shift := range shifts {
		if node := r.find(shift.Node); node != nil && node.state != catalog.NodeRemoved {
			node.shift = shift
			shifted = append(shifted, node)
			sum.Replicas += shift.Replicas
			sum.Leads += shift.Leads
		}
	}
	for _, node := range shifted {
		node.shift.Replicas -= sum.Replicas / len(shifted)
		node.shift.Leads -= sum.Leads / len(shifted)
	}
}

// find returns n's entry, nil if the topology has no such node.
func (r nodeTable) find(n wire.NodeID) *nodeLoad {
	i, found := slices.BinarySearchFunc(r, n, func(node nodeLoad, n wire.NodeID) int {
		return cmp.Compare(node.id, n)
	})
	if !found {
		return nil
	}
	return &r[i]
}

func (r nodeTable) eligible(n wire.NodeID) bool {
	node := r.find(n)
	return node != nil && node.eligible
}

func (r nodeTable) countEligible() int {
	count := 0
	for i := range r {
		if r[i].eligible {
			count++
		}
	}
	return count
}

// zoned reports whether any eligible node has a zone.
func (r nodeTable) zoned() bool {
	return slices.ContainsFunc(r, func(node nodeLoad) bool { return node.eligible && node.zone != "" })
}

// byReplicas returns the eligible nodes, those with the fewest replicas first if order is 1, and
// last if it is -1. The lowest id wins a tie.
func (r nodeTable) byReplicas(order int) (nodeLoads []*nodeLoad) {
	for i := range r {
		if r[i].eligible {
			nodeLoads = append(nodeLoads, &r[i])
		}
	}
	slices.SortStableFunc(nodeLoads, func(a, b *nodeLoad) int {
		return order * (a.replicas - b.replicas)
	})
	return nodeLoads
}

// quorumMargin returns the voters that are up minus those that are down. A group has a majority if
// that is above 0.
func (r nodeTable) quorumMargin(voters []wire.NodeID) int {
	up := 0
	for _, n := range voters {
		if node := r.find(n); node == nil || !node.down {
			up++
		}
	}
	return 2*up - len(voters)
}

// count adds delta replicas of weight w to the nodes in list.
func (r nodeTable) count(list []wire.NodeID, delta int, w Weight) {
	for _, n := range list {
		if node := r.find(n); node != nil {
			node.replicas += delta
			node.load[replicaWork] += int64(delta) * w.Work
			node.load[replicaBytes] += int64(delta) * w.Bytes
		}
	}
}

// countLeader adds delta leaderships of weight w to node n.
func (r nodeTable) countLeader(n wire.NodeID, delta int, w Weight) {
	if node := r.find(n); node != nil {
		node.leads += delta
		node.load[leaderWork] += int64(delta) * w.Work
	}
}

// countStored subtracts the replicas that g has now from the baseDisk of their nodes, and counts
// the unwanted replicas in shedding. The nodes in g.Left were removed from the group, but may still
// hold their replica.
func (r nodeTable) countStored(g *plannedGroup) {
	holders := g.Members.Members()
	for _, left := range g.Left {
		if !g.Members.Contains(left.Node) {
			holders = append(holders, left.Node)
		}
	}
	for _, n := range holders {
		if node := r.find(n); node != nil {
			node.baseDisk = node.baseDisk.with(-g.Bytes)
			node.shedding += boolToInt(!g.Wants(n))
		}
	}
}
