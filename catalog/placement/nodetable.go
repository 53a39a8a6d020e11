package placement

import (
	"cmp"
	"slices"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// plannedNode is the entry for one node in the planner, which decides which nodes should hold each
// group's replicas, and which should lead. Those are the "wanted" replicas, as opposed to those
// that exist. The entry has the node's condition, and the load that it will have under the plan
// so far.
//
// The planner normally evens out the numbers of replicas and of leaderships. But it also moves them
// by their measured weight, which is a group's work (its requests) and its bytes. A node with a few
// heavy groups is then meant to have fewer than the others. Its shift records that intended
// difference, so that evening out the numbers does not undo those moves. For example, with a shift
// of -3 it should have three replicas fewer than a node without one.
type plannedNode struct {
	id    wire.NodeID
	state catalog.NodeState
	// registered says that the node has run at least once, and has registered its data directory in
	// the catalog.
	registered bool
	// eligible says that the node may be given replicas.
	eligible bool
	// down says that the node cannot be reached, full that it has no disk space for another
	// replica, and lowOnSpace that its disk is filling. dead says that the node has been down for
	// so long that its voters are to be replaced.
	down, full, lowOnSpace, dead bool
	zone                         string
	// reachedByOthers says that the node is down only for the planning node.
	reachedByOthers bool
	// absent says that the node has been down for longer than a restart takes, and is to lose its
	// vote in group 0. unstable says that it keeps failing, or is back from an outage while other
	// nodes of that outage are still down.
	absent, unstable bool
	// replicas counts the data groups that want the node as a member, and leads those that want it
	// as their leader. load has three sums of those groups' weights, at the indexes replicaWork,
	// replicaBytes and leaderWork.
	replicas, leads int
	load            [numMeasures]int64
	shift           Shift
	// baseDisk is the node's disk as it would be without the replicas whose sizes are known. Adding
	// the wanted replicas to it gives the disk under the plan. It is valid if diskMeasured is set.
	baseDisk     Disk
	diskMeasured bool
	// departingReplicas counts the replicas that the node still holds, but that are not wanted
	// there.
	departingReplicas int
}

// disk returns the node's disk as it will be with its wanted replicas. A disk that was not measured
// counts as having ample space.
func (node *plannedNode) disk() Disk {
	if !node.diskMeasured {
		return Disk{Room: 1 << 60}
	}
	return node.baseDisk.with(node.load[replicaBytes])
}

// hasSpaceFor reports whether node's disk is not low on space, and would not be with a replica of
// g either.
func (node *plannedNode) hasSpaceFor(g *plannedGroup) bool {
	return !node.lowOnSpace && !node.disk().with(g.Bytes).lowOnSpace()
}

// hasMoreReplicas reports whether a replica should move from node to other to even out their
// numbers. That takes a difference of two, because with a difference of one a move would just swap
// the numbers. A difference that the shifts intend does not count. For example, if node's shift is
// 3 higher than other's, it takes a difference of five.
func (node *plannedNode) hasMoreReplicas(other *plannedNode) bool {
	return node.replicas-other.replicas >= 2+max(node.shift.Replicas-other.shift.Replicas, 0)
}

// leadsMore is like hasMoreReplicas, for leaderships.
func (node *plannedNode) leadsMore(other *plannedNode) bool {
	return node.leads-other.leads >= 2+max(node.shift.Leads-other.shift.Leads, 0)
}

// acceptsOptionalMove reports whether the node may be given a replica that does not have to move,
// as for balancing.
func (node *plannedNode) acceptsOptionalMove() bool {
	return node.eligible && !node.down && !node.full && !node.unstable
}

// deadFor reports whether a voter of g on node is to be replaced. A voter of group 0 is
// replaced earlier than others, as soon as the node is absent.
func (node *plannedNode) deadFor(g *plannedGroup) bool {
	return node.dead || (g.isGroup0 && node.absent)
}

// sharesZone reports whether node and other may fail together. A node without a zone fails
// alone.
func (node *plannedNode) sharesZone(other *plannedNode) bool {
	return node.zone != "" && node.zone == other.zone
}

// nodeTable has an entry for each node of the topology, sorted by id.
type nodeTable []plannedNode

func newNodeTable(v *catalog.View, c Conditions) nodeTable {
	r := make(nodeTable, len(v.Topology.Nodes))
	for i, n := range v.Topology.Nodes {
		r[i] = plannedNode{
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
		r[i].reachedByOthers = slices.Contains(c.ReachedByOthers, n.ID)
	}

	// The cluster's setting CountOnly turns off balancing by load. The earlier shifts are then
	// ignored, so the numbers are evened out again.
	if !v.ClusterSettings().CountOnly {
		r.setShifts(c.Shifts)
	}
	return r
}

// setShifts gives the nodes their shifts. One node's gain is another's loss, so the shifts should
// add up to 0. They do not after a node with a shift was removed, so the remainder is spread over
// the nodes that have one. For example, if +4, -2 and -2 lose the first node, the other two become
// 0. Otherwise a new node, whose shift is 0, would get too many replicas or too few.
func (r nodeTable) setShifts(shifts []Shift) {
	var shifted []*plannedNode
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
func (r nodeTable) find(n wire.NodeID) *plannedNode {
	i, found := slices.BinarySearchFunc(r, n, func(node plannedNode, n wire.NodeID) int {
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
	return slices.ContainsFunc(r, func(node plannedNode) bool { return node.eligible && node.zone != "" })
}

// sortOrder is the direction of a sort. Its value is the factor for the result of a comparison.
type sortOrder int

const (
	fewestFirst sortOrder = 1
	mostFirst   sortOrder = -1
)

// byReplicas returns the eligible nodes, sorted by their number of replicas. Nodes with equal
// numbers are sorted by id.
func (r nodeTable) byReplicas(order sortOrder) (nodes []*plannedNode) {
	for i := range r {
		if r[i].eligible {
			nodes = append(nodes, &r[i])
		}
	}
	slices.SortStableFunc(nodes, func(a, b *plannedNode) int {
		return int(order) * (a.replicas - b.replicas)
	})
	return nodes
}

// quorumMargin returns the number of voters that are up minus the number that are down. A group has
// a majority if that is above 0.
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

// countStored accounts for the replicas of g that exist now. It subtracts their size from the
// baseDisk of their nodes, and counts those that are not wanted in departingReplicas. The nodes in
// g.Left were removed from the group, but may still hold their replica.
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
			node.departingReplicas += boolToInt(!g.Wants(n))
		}
	}
}
