package placement

import (
	"slices"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// FirstLeader returns the node whose replica of g should campaign as soon as it starts, or NoNode.
// Normally that is g.Leader, the node that the catalog prefers as the group's leader, so that the
// leadership need not be handed over to it later.
//
// The groups of a new cluster have no preferred leader yet. If that cluster has very many groups
// (Large), group 1 gets its first voter, group 2 its second, and so on in rotation. The planner
// will choose the preferred leaders in the same way.
func FirstLeader(v *catalog.View, g *catalog.Group) wire.NodeID {
	if g.Leader != wire.NoNode || len(g.Voters) == 0 || !Large(v) {
		return g.Leader
	}
	// A node is not ready until group 0 has a leader. So group 0 also gets a first leader, or its
	// election would queue behind those of all other groups.
	if g.ID == wire.MetadataGroup {
		return g.Voters[0]
	}
	// The ids of data groups begin at 1.
	return g.Voters[(g.ID-1)%wire.GroupID(len(g.Voters))]
}

// planLeaders is the part of a plan that chooses a preferred leader for each data group, which is
// any group but group 0. The plan is a list of commands that change the catalog. The stewards later
// move each group's real leadership to its preferred leader.
//
// The leader is chosen among the group's eligible voters, which are those whose nodes may be given
// replicas. planLeaders skips a group that is moving, that is, whose actual members differ from
// those that the catalog wants, unless this plan changes the group anyway.
//
// A group without an eligible preferred leader always gets the best voter. A leader that is still
// eligible is replaced in only two cases:
//
//   - Another voter has a lower leaderPenalty.
//   - Another voter leads at least two groups fewer (leadsMore), and the move would not make the
//     nodes' measured work uneven (keepsBalance).
//
// One plan makes at most p.limits.leaders such replacements.
func (p *planner) planLeaders() {
	moved := 0
	for i := range p.data {
		g := &p.data[i]
		// A group that this plan changes anyway can get a new leader in the same command. Any other
		// group needs a command of its own. Skip it if it is moving, if the plan has reached its
		// limit of commands, or if the catalog would refuse the command.
		if !g.changed && (g.moving || !p.mayChangeMore() || p.wantsRemoved(g)) {
			continue
		}

		candidate := p.bestLeader(g)
		if candidate == nil || g.leader == candidate.id {
			continue
		}

		current := p.nodeTable.find(g.leader)
		if current != nil && current.eligible && slices.Contains(g.voters, g.leader) {
			if !p.leadsBetter(g, candidate, current) || moved == p.limits.leaders {
				continue
			}
			moved++
		}
		p.setLeader(g, candidate)
		p.markChanged(g)
	}
}

// leadsBetter reports whether candidate, the result of bestLeader, should replace current as the
// preferred leader of g.
func (p *planner) leadsBetter(g *plannedGroup, candidate, current *plannedNode) bool {
	// The candidate has the lowest penalty of all voters, so a different penalty is a lower one.
	if p.leaderPenalty(g, candidate) != p.leaderPenalty(g, current) {
		return true
	}
	return current.leadsMore(candidate) && p.keepsBalance(leaderWork, g, current, candidate)
}

// wantsRemoved reports whether one of g's wanted voters or learners is a node that has been removed
// from the cluster. The catalog refuses the command PlaceGroup for such a group.
func (p *planner) wantsRemoved(g *plannedGroup) bool {
	removed := func(n wire.NodeID) bool {
		node := p.nodeTable.find(n)
		return node == nil || node.state == catalog.NodeRemoved
	}
	return slices.ContainsFunc(g.voters, removed) || slices.ContainsFunc(g.learners, removed)
}

// leaderPenalty is 0 for a node that is well suited to lead g. A node outside the zones in which
// g's leader should be gets 1. A dead node gets 2 more, so that it ranks behind every living one.
func (p *planner) leaderPenalty(g *plannedGroup, node *plannedNode) int {
	return 2*boolToInt(node.dead) + boolToInt(!p.mayLead(g, node))
}

// bestLeader returns the eligible voter of g with the lowest penalty, or nil if there is none.
// Among equals it prefers the node that leads the fewest groups, and then the lowest id.
func (p *planner) bestLeader(g *plannedGroup) (best *plannedNode) {
	var lowest rank
	for _, n := range g.voters {
		node := p.nodeTable.find(n)
		if node == nil || !node.eligible {
			continue
		}
		if r := (rank{p.leaderPenalty(g, node), node.leads}); best == nil || r.below(lowest) {
			best, lowest = node, r
		}
	}
	return best
}

// setLeader makes the node to the preferred leader of g. It moves the group, and its measured work,
// from the old leader's counts to the new one's.
func (p *planner) setLeader(g *plannedGroup, to *plannedNode) {
	p.nodeTable.countLeader(g.leader, -1, g.Weight)
	g.leader = to.id
	p.nodeTable.countLeader(g.leader, 1, g.Weight)
}
