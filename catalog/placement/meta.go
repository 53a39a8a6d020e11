package placement

import (
	"slices"

	"flotilla/catalog"
	"flotilla/raft/membership"
	"flotilla/raft/wire"
)

// planMeta places group 0, which has every node as a member. Its voters stay while they are eligible. It gets no preferred
// leader: one group's load is negligible, and each change of its leader raises the epoch.
func (p *planner) planMeta() {
	g := &p.meta
	if g.Group == nil {
		return // the cluster is not founded yet
	}
	voters := filter(g.voters, p.roster.eligible)
	if !g.moving || len(voters) < len(g.voters) {
		for i := 0; i < len(p.roster) && len(voters) < min(p.eligible, metaVoters); i++ {
			if s := &p.roster[i]; s.eligible {
				voters = membership.With(voters, s.id)
			}
		}
	}
	// A joiner becomes a learner at once, because it has no catalog until then. A leaving node stays a learner while it is busy.
	// Once dropped it is not added again, because its old replica of group 0 was never destroyed.
	var learners []wire.NodeID
	for i := range p.roster {
		s := &p.roster[i]
		here := s.state != catalog.NodeRemoved && (s.registered || s.eligible)
		if s.state == catalog.NodeLeaving {
			here = p.busy(s.id) && g.Wants(s.id)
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
