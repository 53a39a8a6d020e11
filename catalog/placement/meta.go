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
	// While group 0 is moving, its wanted voters stay as they are, unless one of them is no longer
	// eligible, should be replaced, or is surplus and absent (down for longer than a
	// restart takes).
	shrinks := len(voters) > g.want &&
		slices.ContainsFunc(voters, func(n wire.NodeID) bool { return p.nodeTable.find(n).absent })
	_, replacement := p.findReplacement(g, voters)
	if !g.moving || len(voters) < len(g.voters) || replacement != nil || shrinks {
		voters = p.chooseVoters(g)
	}

	// All other nodes are learners. A joining node becomes one immediately, because it has no
	// catalog until then. A leaving node stays a learner while other groups still use it. Once
	// dropped, it is not added again, because its old replica of group 0 was never destroyed.
	var learners []wire.NodeID
	for i := range p.nodeTable {
		node := &p.nodeTable[i]
		wanted := node.state != catalog.NodeRemoved && (node.registered || node.eligible)
		if node.state == catalog.NodeLeaving {
			wanted = p.isInUse(node.id) && g.Wants(node.id)
		}
		if wanted && !slices.Contains(voters, node.id) && len(voters)+len(learners) < wire.MaxMembers {
			learners = append(learners, node.id)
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

// metaSize returns how many voters group 0 should have, given the eligible voters that it wants
// now. That is metaVoters, or the number of living nodes if that is lower, because a dead voter
// only raises the quorum. But dead nodes never take the size below three, because two voters of two
// survive no more failures than two of three.
//
// Four or five voters may put a majority into one zone where three would not. The size is then
// three, unless the cluster's replication asks for more.
func (p *planner) metaSize(voters []wire.NodeID) int {
	const few = 3
	// A node that is down may keep its vote, but does not get a new one. A leader that has just
	// started does not know for how long the node has been down.
	living := slices.DeleteFunc(slices.Clone(p.nodeTable), func(node nodeLoad) bool {
		return !node.eligible || node.absent || node.down && !slices.Contains(voters, node.id)
	})
	// More than metaVoters voters can only have been placed by an operator. Their number is stored
	// nowhere else and would never grow back, so lower it only for dead nodes.
	if !p.zoned && len(voters) > metaVoters {
		staying := filter(voters, func(n wire.NodeID) bool { return !p.nodeTable.find(n).dead })
		return min(max(len(living), len(staying), few), len(voters))
	}
	// Take one voter for each living node, within the bounds. Fall back to three if only that
	// survives the loss of a zone.
	size := min(max(len(living), few), p.eligible, metaVoters)
	if size > few && p.v.Replication() <= few && !living.canSurviveZone(size) && living.canSurviveZone(few) {
		return few
	}
	return size
}

// canSurviveZone reports whether that many voters can be spread over the nodes in such a way that
// the loss of any one zone leaves a majority.
func (nodes nodeTable) canSurviveZone(voters int) bool {
	perZone := map[string]int{}
	capacity := 0
	for _, node := range nodes {
		// A zone may hold at most a minority of the voters. A node without a zone fails alone, so
		// it always counts.
		if node.zone == "" || perZone[node.zone] < (voters-1)/2 {
			perZone[node.zone]++
			capacity++
		}
	}
	return capacity >= voters
}
