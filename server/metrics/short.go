package metrics

import (
	"slices"
	"sync"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/cluster/voters"
)

// shortGroups counts the groups that are short, or under-replicated: those with fewer reachable
// voters than they should have. It caches the count until the catalog or the connections change.
//
// In this file, view is the catalog, and reached are the nodes that this node can reach. due
// returns the number of voters that a group should have.
type shortGroups struct {
	mu      sync.Mutex
	view    *catalog.View
	reached []flotilla.NodeID
	n       int
}

func (s *shortGroups) count(view *catalog.View, reached []flotilla.NodeID) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	if view == s.view && slices.Equal(reached, s.reached) {
		return s.n
	}
	s.view, s.reached, s.n = view, reached, 0
	due := view.VotersDue()
	for g := range view.Live() {
		if working(view, g, reached, nil) < due(g) {
			s.n++
		}
	}
	return s.n
}

// shortByFaults counts the groups that have enough reachable voters, but too few in service. Node
// self knows which of its own replicas are out of service, and which followers in the groups that
// it leads.
func shortByFaults(
	view *catalog.View,
	reached []flotilla.NodeID,
	self flotilla.NodeID,
	replicas []flotilla.GroupStatus,
) (n int) {
	due := view.VotersDue()
	for _, r := range replicas {
		// out are the nodes whose replica is known to be out of service. If the local replica has
		// failed, that is this node. Otherwise, if this node leads the group, it is the followers
		// that have answered that they do not serve the group.
		out := r.Refusing
		if r.Err != nil {
			out = []flotilla.NodeID{self}
		} else if r.Leader != self || len(out) == 0 {
			continue
		}
		g, found := view.FindGroup(r.ID)
		// Groups that are short even without these faults are counted by shortGroups.
		if found && working(view, &g, reached, nil) >= due(&g) && working(view, &g, reached, out) < due(&g) {
			n++
		}
	}
	return n
}

// working counts the working voters of g. The replicas on the nodes in out are out of service.
func working(view *catalog.View, g *catalog.Group, reached, out []flotilla.NodeID) int {
	return voters.CountMembers(&g.Members, func(id flotilla.NodeID) voters.Facts {
		node, _ := view.Topology.Find(id)
		return voters.Facts{
			Removed: node.State == catalog.NodeRemoved, Down: !slices.Contains(reached, id),
			Lost: slices.Contains(g.Lost, id), OutOfService: slices.Contains(out, id),
		}
	}).Working
}

// countBehind counts the replicas of node self that are in service but behind: they await a
// snapshot, or lack an entry that the leader applied long ago.
func countBehind(self flotilla.NodeID, replicas []flotilla.GroupStatus) (n int) {
	for _, r := range replicas {
		if r.Err == nil && slices.Contains(r.Behind, self) {
			n++
		}
	}
	return n
}
