package placement

import (
	"slices"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// FirstLeader returns the node whose replica of g should campaign as soon as it starts, or NoNode.
// That saves a hand-over later. In a large new cluster the choice rotates from group to group, as
// it will in the first plans.
func FirstLeader(v *catalog.View, g *catalog.Group) wire.NodeID {
	if g.Leader != wire.NoNode || len(g.Voters) == 0 || !Large(v) {
		return g.Leader
	}
	// readiness waits for this election, so it must not queue behind all others
	if g.ID == wire.MetadataGroup {
		return g.Voters[0]
	}
	return g.Voters[(g.ID-1)%wire.GroupID(len(g.Voters))]
}

// planLeaders gives each data group that is not moving a preferred leader among its eligible
// voters. An eligible leader is replaced by one with a lower penalty, or by one that leads fewer
// groups, unless that would make their work uneven.
func (p *planner) planLeaders() {
	moved := 0
	for i := range p.data {
		g := &p.data[i]
		if !g.changed && (g.moving || !p.mayChangeMore() || p.wantsRemoved(g)) {
			continue
		}

		to := p.bestLeader(g)
		if to == nil || g.leader == to.id {
			continue
		}

		now := p.nodeTable.find(g.leader)
		if now != nil && now.eligible && slices.Contains(g.voters, g.leader) {
			better := p.leaderPenalty(g, now) != p.leaderPenalty(g, to) ||
				now.leadsMore(to) && p.keepsBalance(leaderWork, g, now, to)
			if !better || moved == p.limits.leaders {
				continue
			}
			moved++
		}
		p.setLeader(g, to)
		p.change(g)
	}
}

// wantsRemoved reports whether g is wanted on a node that has been removed. PlaceGroup refuses such
// a group.
func (p *planner) wantsRemoved(g *plannedGroup) bool {
	removed := func(n wire.NodeID) bool {
		s := p.nodeTable.find(n)
		return s == nil || s.state == catalog.NodeRemoved
	}
	return slices.ContainsFunc(g.voters, removed) || slices.ContainsFunc(g.learners, removed)
}

// leaderPenalty is 0 for a node that is well suited to lead g. A dead one is worse than one outside
// the leader zones.
func (p *planner) leaderPenalty(g *plannedGroup, s *nodeLoad) int {
	return 2*boolToInt(s.dead) + boolToInt(!p.mayLead(g, s))
}

// bestLeader returns g's eligible voter with the lowest penalty that leads the fewest groups, or
// nil. The lowest id wins a tie.
func (p *planner) bestLeader(g *plannedGroup) (best *nodeLoad) {
	var lowest rank
	for _, n := range g.voters {
		s := p.nodeTable.find(n)
		if s == nil || !s.eligible {
			continue
		}
		if r := (rank{p.leaderPenalty(g, s), s.leads}); best == nil || r.below(lowest) {
			best, lowest = s, r
		}
	}
	return best
}

// setLeader makes to the preferred leader of g.
func (p *planner) setLeader(g *plannedGroup, to *nodeLoad) {
	p.nodeTable.countLeader(g.leader, -1, g.Weight)
	g.leader = to.id
	p.nodeTable.countLeader(g.leader, 1, g.Weight)
}
