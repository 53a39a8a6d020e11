package placement

import (
	"slices"

	"flotilla/raft/membership"
	"flotilla/raft/wire"
)

// This file chooses the members of one group. Every choice ranks the nodes in the same way, so that
// no plan undoes another: first by whether a node is up, then by the cost of its zone, then by its
// free space and its number of replicas.
//
// A zone is a set of nodes that may fail together, so a group's voters should be in different
// zones. For example, if a group has two voters in zone A and one in B, and zone C has a free node,
// one voter moves from A to C. The conditions of a node, such as down, dead or unstable, are fields
// of plannedNode (nodetable.go).

// zoneCost says how badly node would fit among the voters of g. If node would take the place of a
// voter, replaced names that voter, which then does not count. Each other voter in the same zone as
// node costs 2. If g's leader should be in certain zones (its leader zones), and neither node nor
// another voter is in one of them, that costs 1. So spreading the voters matters more than having a
// voter that may lead.
//
// Think of the whole group as having a total cost: 2 for each pair of voters that share a zone,
// plus 1 if no voter is in a leader zone. Replacing a voter by a cheaper node lowers that total, so
// such replacements cannot go on forever. They end at the best spread: as long as one zone has two
// voters more than another zone with a free node, a further replacement lowers the total.
func (p *planner) zoneCost(
	g *plannedGroup,
	voters []wire.NodeID,
	replaced wire.NodeID,
	node *plannedNode,
) (zoneCost int) {
	if !p.zoned {
		return 0
	}
	hasLeader := p.mayLead(g, node)
	for _, n := range voters {
		if n == node.id || n == replaced {
			continue
		}
		other := p.nodeTable.find(n)
		if other == nil {
			continue
		}
		hasLeader = hasLeader || p.mayLead(g, other)
		if node.sharesZone(other) {
			zoneCost += 2
		}
	}

	if !hasLeader {
		zoneCost++
	}
	return zoneCost
}

// mayLead reports whether node is in one of the leader zones of g, or g has none.
func (p *planner) mayLead(g *plannedGroup, node *plannedNode) bool {
	return len(g.leaderZones) == 0 || slices.Contains(g.leaderZones, node.zone)
}

// rank is a list of criteria by which nodes are compared, the most important first. The first
// element that differs decides. Its length is that of the longest list, the one in bestCandidate.
type rank [7]int

func (a rank) below(b rank) bool { return slices.Compare(a[:], b[:]) < 0 }

func boolToInt(condition bool) int {
	if condition {
		return 1
	}
	return 0
}

// replicasOn returns the number of replicas on node, as a criterion for placing g. It is 0 for
// group 0, which has a replica on every node anyway.
func (g *plannedGroup) replicasOn(node *plannedNode) int {
	if g.isGroup0 {
		return 0
	}
	return node.replicas
}

// bestCandidate returns the best node to add to the given members of g, or nil if there is none. It
// considers the nodes that may be given replicas (eligible) and are not in members. If the argument
// without is not NoNode, the new node replaces that member. The lowest id wins a tie.
//
// A node that has a read replica (a permanent learner) of g loses against an otherwise equal node,
// even if that node has more replicas.
func (p *planner) bestCandidate(g *plannedGroup, members []wire.NodeID, without wire.NodeID) (best *plannedNode) {
	var lowest rank
	for i := range p.nodeTable {
		s := &p.nodeTable[i]
		if !s.eligible || slices.Contains(members, s.id) {
			continue
		}
		// Read replicas exist only in data groups.
		isReadReplica := !g.isGroup0 && slices.Contains(g.learners, s.id)
		// The lowest rank wins. A node is full if it has no disk space for another replica. It is
		// unstable if it keeps failing, or is back from an outage while other nodes of that outage
		// are still down. Disk space does not count for group 0, which is on every node anyway.
		r := rank{
			boolToInt(s.down), boolToInt(s.full && !g.isGroup0),
			p.zoneCost(g, members, without, s),
			boolToInt(s.unstable),
			boolToInt(!s.hasSpaceFor(g) && !g.isGroup0),
			boolToInt(isReadReplica),
			g.replicasOn(s),
		}
		if best == nil || r.below(lowest) {
			best, lowest = s, r
		}
	}
	return best
}

// removalRank ranks the voter n of g for removal; the voter with the highest rank is removed first.
// The criteria are, in order: the node is dead, it is down, it has a high zone cost, it is only
// planned as a voter and does not vote yet, it has many replicas, and it is not the leader.
//
// So a voter that is down goes first even if that leaves the others badly spread over the zones.
// That is corrected when the node is back, and meanwhile the group needs voters that work.
func (p *planner) removalRank(g *plannedGroup, voters []wire.NodeID, n wire.NodeID) rank {
	voter := p.nodeTable.find(n)
	return rank{
		boolToInt(voter.deadFor(g)),
		boolToInt(voter.down),
		p.zoneCost(g, voters, n, voter),
		boolToInt(!g.Members.IsVoter(n)),
		g.replicasOn(voter),
		boolToInt(n != g.leader),
	}
}

// findReplacement looks for a voter of g that should be replaced, because its node is dead or
// because another node would spread the group better. It returns that voter and its replacement,
// which is nil if there is none. All voters must be eligible.
//
// A group without a majority (its quorumMargin is not positive) is skipped. It could not change its
// members, and would only hold up the move of another group.
func (p *planner) findReplacement(g *plannedGroup, voters []wire.NodeID) (from wire.NodeID, to *plannedNode) {
	// A node is dead once it has been down for so long that its voters are to be replaced. Without
	// zones and dead nodes, only group 0 can need a replacement, because it does not wait that
	// long: deadFor is true for it once a node is down for longer than a restart takes.
	nothingToGain := !p.zoned && !p.anyDead && !g.isGroup0
	if nothingToGain || (p.nodeTable.quorumMargin(g.Members.Voters) <= 0 && !p.quorumInDoubt(g)) {
		return wire.NoNode, nil
	}
	var highest rank
	for _, n := range voters {
		candidate := p.replacementFor(g, voters, n)
		if candidate == nil {
			continue
		}
		// Of the voters that can be replaced, choose the one that should be removed first.
		if r := p.removalRank(g, voters, n); to == nil || !r.below(highest) {
			from, to, highest = n, candidate, r
		}
	}
	return from, to
}

// replacementFor returns the node that should take the place of the voter n of g, or nil if n
// should stay.
func (p *planner) replacementFor(g *plannedGroup, voters []wire.NodeID, n wire.NodeID) *plannedNode {
	voter := p.nodeTable.find(n)
	presentCost := p.zoneCost(g, voters, n, voter)
	if !voter.deadFor(g) && presentCost == 0 {
		return nil
	}
	candidate := p.bestCandidate(g, voters, n)
	if candidate == nil || candidate.down || (candidate.full && !g.isGroup0) {
		return nil
	}
	if voter.deadFor(g) {
		return candidate
	}

	// A living voter is replaced only for a better spread and, in a data group, only by a stable
	// node.
	if candidate.unstable && !g.isGroup0 {
		return nil
	}
	if p.zoneCost(g, voters, n, candidate) >= presentCost {
		return nil
	}
	return candidate
}

// chooseVoters returns the g.targetVoters voters that g should have. It avoids dead nodes and
// spreads the voters over the zones as well as it can. Beyond that it keeps the voters that g has.
func (p *planner) chooseVoters(g *plannedGroup) []wire.NodeID {
	voters := filter(g.voters, p.nodeTable.eligible)
	// Drop surplus voters, add missing ones, and then replace voters for as long as that improves
	// the group.
	for len(voters) > g.targetVoters {
		firstToRemove := voters[0]
		for _, n := range voters[1:] {
			if !p.removalRank(g, voters, n).below(p.removalRank(g, voters, firstToRemove)) {
				firstToRemove = n
			}
		}
		voters = membership.Without(voters, firstToRemove)
	}

	for len(voters) < g.targetVoters {
		voters = membership.With(voters, p.bestCandidate(g, voters, wire.NoNode).id)
	}
	for {
		from, to := p.findReplacement(g, voters)
		if to == nil {
			return voters
		}
		voters = membership.With(membership.Without(voters, from), to.id)
	}
}

// readReplicas returns the learners that the data group g should have besides the given voters.
// Their number is the group's setting ReadReplicas. If that is 0, the learners that were placed by
// hand stay.
func (p *planner) readReplicas(g *plannedGroup, voters []wire.NodeID) []wire.NodeID {
	want := int(g.Settings.ReadReplicas)
	// Keep the present learners where possible. One on a dead node is replaced only if a number is
	// configured.
	learners := filter(g.learners, func(n wire.NodeID) bool {
		return p.nodeTable.eligible(n) &&
			!slices.Contains(voters, n) &&
			(want == 0 || !p.nodeTable.find(n).dead)
	})
	if want > 0 && len(learners) > want {
		return learners[:want]
	}

	for len(learners) < want {
		candidate := p.bestCandidate(g, slices.Concat(voters, learners), wire.NoNode)
		if candidate == nil || !candidate.acceptsOptionalMove() {
			break
		}
		learners = membership.With(learners, candidate.id)
	}
	return learners
}
