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
	// replicas and leads count the data groups that want the node as a voter and as their leader.
	replicas, leads int
}

// roster is the topology, sorted by id.
type roster []seat

func newRoster(v *catalog.View) roster {
	r := make(roster, len(v.Topology.Nodes))
	for i, n := range v.Topology.Nodes {
		r[i] = seat{id: n.ID, state: n.State, registered: n.Generation != 0, eligible: v.Eligible(n)}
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

// least returns the eligible node outside list with the fewest replicas, or nil. The lowest id wins a tie.
func (r roster) least(list []wire.NodeID) *seat {
	var best *seat
	for i := range r {
		s := &r[i]
		if s.eligible && (best == nil || s.replicas < best.replicas) && !slices.Contains(list, s.id) {
			best = s
		}
	}
	return best
}

// most returns the eligible node with the most replicas, or nil. The lowest id wins a tie.
func (r roster) most() *seat {
	var best *seat
	for i := range r {
		if s := &r[i]; s.eligible && (best == nil || s.replicas > best.replicas) {
			best = s
		}
	}
	return best
}

// count adds delta to the replica counts of the nodes in list.
func (r roster) count(list []wire.NodeID, delta int) {
	for _, n := range list {
		if s := r.find(n); s != nil {
			s.replicas += delta
		}
	}
}
