package placement

import (
	"cmp"
	"slices"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// seat is one node with its planned load.
type seat struct {
	id    wire.NodeID
	state catalog.NodeState
	// registered: the node has a generation, so it has run at least once.
	registered bool
	// eligible: the node may be given replicas.
	eligible bool
	// down and full are as in Conditions. dead: it is down, and its voters are to be replaced.
	down, full, dead bool
	zone             string
	// replicas and leads count the data groups that want the node as a member and as their leader.
	replicas, leads int
}

// open reports whether a replica may move to s although it could stay where it is.
func (s *seat) open() bool { return s.eligible && !s.down && !s.full }

// sharesZone reports whether s and other may fail together. A node without a zone fails alone.
func (s *seat) sharesZone(other *seat) bool { return s.zone != "" && s.zone == other.zone }

// roster is the topology, sorted by id.
type roster []seat

func newRoster(v *catalog.View, c Conditions) roster {
	r := make(roster, len(v.Topology.Nodes))
	for i, n := range v.Topology.Nodes {
		r[i] = seat{
			id: n.ID, state: n.State, registered: n.Generation != 0, eligible: v.Eligible(n), zone: n.Zone,
			down: slices.Contains(c.Down, n.ID), full: slices.Contains(c.Full, n.ID),
		}
	}
	return r
}

// find returns n's seat, nil if the topology has no such node.
func (r roster) find(n wire.NodeID) *seat {
	i, found := slices.BinarySearchFunc(r, n, func(s seat, n wire.NodeID) int { return cmp.Compare(s.id, n) })
	if !found {
		return nil
	}
	return &r[i]
}

func (r roster) eligible(n wire.NodeID) bool {
	s := r.find(n)
	return s != nil && s.eligible
}

func (r roster) countEligible() int {
	count := 0
	for i := range r {
		if r[i].eligible {
			count++
		}
	}
	return count
}

// zoned reports whether any eligible node has a zone.
func (r roster) zoned() bool {
	return slices.ContainsFunc(r, func(s seat) bool { return s.eligible && s.zone != "" })
}

// byLoad returns the eligible nodes, those with the fewest replicas first if order is 1, and last if it is -1. The lowest id wins a tie.
func (r roster) byLoad(order int) (seats []*seat) {
	for i := range r {
		if r[i].eligible {
			seats = append(seats, &r[i])
		}
	}
	slices.SortStableFunc(seats, func(a, b *seat) int { return order * (a.replicas - b.replicas) })
	return seats
}

// margin returns the voters that are up minus those that are down. A group has a majority if that is above 0.
func (r roster) margin(voters []wire.NodeID) int {
	up := 0
	for _, n := range voters {
		if s := r.find(n); s == nil || !s.down {
			up++
		}
	}
	return 2*up - len(voters)
}

// count adds delta to the replica counts of the nodes in list.
func (r roster) count(list []wire.NodeID, delta int) {
	for _, n := range list {
		if s := r.find(n); s != nil {
			s.replicas += delta
		}
	}
}
