package placement

import (
	"slices"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// planMeta places group 0, which has every node as a member. Its voters are chosen like those of a
// data group. It gets no preferred leader: one group's load is negligible, and each change of its
// leader raises the epoch.
func (p *planner) planMeta() {
	g := &p.meta
	if g.Group == nil {
		return // the cluster is not bootstrapped yet
	}

	voters := filter(g.voters, p.nodeTable.eligible)
	g.want = p.metaSize(voters)
	shrinks := len(voters) > g.want &&
		slices.ContainsFunc(voters, func(n wire.NodeID) bool { return p.nodeTable.find(n).absent })
	_, to := p.findReplacement(g, voters)
	if !g.moving || len(voters) < len(g.voters) || to != nil || shrinks {
		voters = p.chooseVoters(g)
	}

	// A joiner becomes a learner at once, because it has no catalog until then. A leaving node
	// stays a learner while it is busy. Once dropped it is not added again, because its old replica
	// of group 0 was never destroyed.
	var learners []wire.NodeID
	for i := range p.nodeTable {
		s := &p.nodeTable[i]
		here := s.state != catalog.NodeRemoved && (s.registered || s.eligible)
		if s.state == catalog.NodeLeaving {
			here = p.isInUse(s.id) && g.Wants(s.id)
		}
		if here && !slices.Contains(voters, s.id) && len(voters)+len(learners) < wire.MaxMembers {
			learners = append(learners, s.id)
		}
	}
	if slices.Equal(voters, g.voters) && slices.Equal(learners, g.learners) {
		return
	}

	g.voters, g.learners = voters, learners
	if !slices.Contains(voters, g.leader) {
		g.leader = wire.NoNode
	}
	p.change(g)
}

// metaSize returns how many voters group 0 is to have, given the eligible ones that it wants now:
// metaVoters, or all living nodes. A dead voter only raises the quorum. The size does not fall
// below three for that reason, because two voters of two survive no more than two of three.
//
// Four or five voters may put a majority into one zone where three would not. It then has three,
// unless the cluster's replication asks for more.
func (p *planner) metaSize(voters []wire.NodeID) int {
	const few = 3
	// A node that is down may keep a vote, but gets none. A leader that has just started does not
	// know for how long it has been down.
	living := slices.DeleteFunc(slices.Clone(p.nodeTable), func(s nodeLoad) bool {
		return !s.eligible || s.absent || s.down && !slices.Contains(voters, s.id)
	})
	// More than metaVoters were placed by hand. That number is stored nowhere else, so it falls
	// only for nodes that are replaced.
	if !p.zoned && len(voters) > metaVoters {
		staying := filter(voters, func(n wire.NodeID) bool { return !p.nodeTable.find(n).dead })
		return min(max(len(living), len(staying), few), len(voters))
	}
	size := min(max(len(living), few), p.eligible, metaVoters)
	if size > few && p.v.Replication() <= few && !living.canSurviveZone(size) && living.canSurviveZone(few) {
		return few
	}
	return size
}

// canSurviveZone reports whether that many voters can be spread over r in such a way that the loss
// of any one zone leaves their majority.
func (r nodeTable) canSurviveZone(voters int) bool {
	perZone, capacity := map[string]int{}, 0
	for _, s := range r {
		if s.zone == "" || perZone[s.zone] < (voters-1)/2 {
			perZone[s.zone]++
			capacity++
		}
	}
	return capacity >= voters
}
