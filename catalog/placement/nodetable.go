package placement

import (
	"cmp"
	"slices"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// nodeLoad is one node with its planned load.
type nodeLoad struct {
	id    wire.NodeID
	state catalog.NodeState
	// registered: the node has a generation, so it has run at least once.
	registered bool
	// eligible: the node may be given replicas.
	eligible bool
	// down, full and lowOnSpace come from Conditions. dead: it is down, and its voters are to be
	// replaced.
	down, full, lowOnSpace, dead bool
	zone                         string
	// absent: it is down, and is to lose its vote in group 0. unstable: it is flapping, or back
	// early from an outage.
	absent, unstable bool
	// replicas and leads count the data groups that want the node as a member and as their leader,
	// and load adds up their weights.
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

// disk returns the disk of s as it will be with its wanted replicas. One that was not measured has
// ample space.
func (s *nodeLoad) disk() Disk {
	if !s.measured {
		return Disk{Room: 1 << 60}
	}
	return s.baseDisk.with(s.load[replicaBytes])
}

// hasSpaceFor reports whether s can take a replica of g and still be far from filling.
func (s *nodeLoad) hasSpaceFor(g *plannedGroup) bool {
	return !s.lowOnSpace && !s.disk().with(g.Bytes).lowOnSpace()
}

// hasMoreReplicas and leadsMore report whether s is to give one to other for their numbers. With a
// difference of one, a move would just swap them. A difference that rebalancing for load has made
// does not count.
func (s *nodeLoad) hasMoreReplicas(other *nodeLoad) bool {
	return s.replicas-other.replicas >= 2+max(s.shift.Replicas-other.shift.Replicas, 0)
}

func (s *nodeLoad) leadsMore(other *nodeLoad) bool {
	return s.leads-other.leads >= 2+max(s.shift.Leads-other.shift.Leads, 0)
}

// acceptsOptionalMove reports whether a replica may move to s although it could stay where it is.
func (s *nodeLoad) acceptsOptionalMove() bool {
	return s.eligible && !s.down && !s.full && !s.unstable
}

// deadFor reports whether a voter of g on s is to be replaced.
func (s *nodeLoad) deadFor(g *plannedGroup) bool { return s.dead || g.meta && s.absent }

// sharesZone reports whether s and other may fail together. A node without a zone fails alone.
func (s *nodeLoad) sharesZone(other *nodeLoad) bool { return s.zone != "" && s.zone == other.zone }

// nodeTable is the topology, sorted by id.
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

	if !v.Wishes().CountOnly {
		r.setShifts(c.Shifts)
	}
	return r
}

// setShifts gives the nodes their shifts. Those of a removed node are spread over the others that
// have any, so that the sum stays near 0. Otherwise a new node would get too many replicas or
// too few.
func (r nodeTable) setShifts(shifts []Shift) {
	var shifted []*nodeLoad
	var sum Shift
	for _, shift := range shifts {
		if s := r.find(shift.Node); s != nil && s.state != catalog.NodeRemoved {
			s.shift, shifted = shift, append(shifted, s)
			sum.Replicas = sum.Replicas + shift.Replicas
			sum.Leads = sum.Leads + shift.Leads
		}
	}
	for _, s := range shifted {
		s.shift.Replicas -= sum.Replicas / len(shifted)
		s.shift.Leads -= sum.Leads / len(shifted)
	}
}

// find returns n's entry, nil if the topology has no such node.
func (r nodeTable) find(n wire.NodeID) *nodeLoad {
	i, found := slices.BinarySearchFunc(r, n, func(s nodeLoad, n wire.NodeID) int {
		return cmp.Compare(s.id, n)
	})
	if !found {
		return nil
	}
	return &r[i]
}

func (r nodeTable) eligible(n wire.NodeID) bool {
	s := r.find(n)
	return s != nil && s.eligible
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
	return slices.ContainsFunc(r, func(s nodeLoad) bool { return s.eligible && s.zone != "" })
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
		if s := r.find(n); s == nil || !s.down {
			up++
		}
	}
	return 2*up - len(voters)
}

// count adds delta replicas of weight w to the nodes in list.
func (r nodeTable) count(list []wire.NodeID, delta int, w Weight) {
	for _, n := range list {
		if s := r.find(n); s != nil {
			s.replicas += delta
			s.load[replicaWork] += int64(delta) * w.Work
			s.load[replicaBytes] += int64(delta) * w.Bytes
		}
	}
}

// countLeader adds delta leaderships of weight w to node n.
func (r nodeTable) countLeader(n wire.NodeID, delta int, w Weight) {
	if s := r.find(n); s != nil {
		s.leads += delta
		s.load[leaderWork] += int64(delta) * w.Work
	}
}

// countStored takes the replicas that g has now off the baseDisk of their nodes.
func (r nodeTable) countStored(g *plannedGroup) {
	holders := g.Members.Members()
	for _, left := range g.Left {
		if !g.Members.Contains(left.Node) {
			holders = append(holders, left.Node)
		}
	}
	for _, n := range holders {
		if s := r.find(n); s != nil {
			s.baseDisk = s.baseDisk.with(-g.Bytes)
			s.shedding += boolToInt(!g.Wants(n))
		}
	}
}
