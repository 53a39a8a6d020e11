package metrics

import (
	"slices"
	"sync"

	"flotilla"
	"flotilla/catalog"
	"flotilla/raft/voters"
)

// underReplicatedCache counts the groups that are under-replicated, which means that they have
// fewer working voters than they should have. It caches the count until the catalog or the
// connections change.
//
// There are two causes, which are counted separately. underReplicatedCache counts the groups whose
// voters are unreachable, removed or lost, which the catalog and the connections show.
// countUnderReplicatedByFaults counts those that lack voters only because a replica on a reachable
// node is out of service.
type underReplicatedCache struct {
	mu      sync.Mutex
	view    *catalog.View
	reached []flotilla.NodeID
	// n is the count for the catalog in view, when this node can reach the nodes in reached.
	n int
}

func (s *underReplicatedCache) count(view *catalog.View, reached []flotilla.NodeID) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	if view == s.view && slices.Equal(reached, s.reached) {
		return s.n
	}
	s.view, s.reached, s.n = view, reached, 0
	due := view.VotersDue()
	for g := range view.Live() {
		if workingVoters(view, g, reached, nil) < due(g) {
			s.n++
		}
	}
	return s.n
}

// countUnderReplicatedByFaults counts the groups that have enough reachable voters, but too few in
// service. replicas are the statuses of the replicas on this node, self. They reveal only some
// faults: those of this node's own replicas, and those of the followers in the groups that it
// leads.
func countUnderReplicatedByFaults(
	view *catalog.View,
	reached []flotilla.NodeID,
	self flotilla.NodeID,
	replicas []flotilla.GroupStatus,
) (n int) {
	due := view.VotersDue()
	for _, r := range replicas {
		// outOfService has the nodes whose replica is known to be out of service. If the local
		// replica has failed, that is this node. Otherwise, if this node leads the group, it is the
		// followers that have answered that they do not serve the group.
		outOfService := r.Refusing
		if r.Err != nil {
			outOfService = []flotilla.NodeID{self}
		} else if r.Leader != self || len(outOfService) == 0 {
			continue
		}
		g, found := view.FindGroup(r.ID)
		// Groups that are under-replicated even without these faults are counted by
		// underReplicatedCache.
		if found && workingVoters(view, &g, reached, nil) >= due(&g) &&
			workingVoters(view, &g, reached, outOfService) < due(&g) {
			n++
		}
	}
	return n
}

// workingVoters counts the voters of g that work. A voter does not work if its node is removed or
// unreachable, if its data is lost, or if it is in outOfService.
func workingVoters(view *catalog.View, g *catalog.Group, reached, outOfService []flotilla.NodeID) int {
	return voters.CountMembers(&g.Members, func(id flotilla.NodeID) voters.Facts {
		node, _ := view.Topology.Find(id)
		return voters.Facts{
			Removed: node.State == catalog.NodeRemoved, Down: !slices.Contains(reached, id),
			Lost: slices.Contains(g.Lost, id), OutOfService: slices.Contains(outOfService, id),
		}
	}).Working
}

// countBehind counts the replicas of node self that are in service but behind: they await a
// snapshot, or lack an entry that the leader applied several election timeouts ago.
func countBehind(self flotilla.NodeID, replicas []flotilla.GroupStatus) (n int) {
	for _, r := range replicas {
		if r.Err == nil && slices.Contains(r.Behind, self) {
			n++
		}
	}
	return n
}
