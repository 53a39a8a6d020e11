package placement

import (
	"slices"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// planMeta places group 0 (the meta group), which has every node as a member. It decides how many
// voters the group should have, chooses them as for a data group, and makes the other nodes
// learners. The group gets no preferred leader: one group's load is negligible, and each change of
// its leader raises the epoch.
//
// A voter of group 0 is replaced as soon as its node is absent, that is, down for longer than a
// restart takes. plannedNode describes that and the other conditions of a node.
func (p *planner) planMeta() {
	g := &p.group0
	if g.Group == nil {
		return // the cluster is not bootstrapped yet
	}

	voters := filter(g.voters, p.nodeTable.eligible)
	g.targetVoters = p.metaSize(voters)
	if p.mayChooseMetaVoters(voters) {
		voters = p.chooseVoters(g)
	}
	learners := p.metaLearners(voters)
	if slices.Equal(voters, g.voters) && slices.Equal(learners, g.learners) {
		return
	}

	g.voters, g.learners = voters, learners
	if !slices.Contains(voters, g.leader) {
		g.leader = wire.NoNode
	}
	p.markChanged(g)
}

// mayChooseMetaVoters reports whether the voters of group 0 are to be chosen again. voters are its
// wanted voters that are still eligible.
func (p *planner) mayChooseMetaVoters(voters []wire.NodeID) bool {
	g := &p.group0
	if !g.moving { // its real members are the wanted ones
		return true
	}

	// While the group is moving, its wanted voters change only for one of three reasons.
	oneIsIneligible := len(voters) < len(g.voters)
	_, replacement := p.findReplacement(g, voters) // for a voter that is dead or in a bad zone
	isAbsent := func(n wire.NodeID) bool { return p.nodeTable.find(n).absent }
	canDropAbsent := len(voters) > g.targetVoters && slices.ContainsFunc(voters, isAbsent)
	return oneIsIneligible || replacement != nil || canDropAbsent
}

// metaLearners returns the learners of group 0, which are all nodes other than voters.
//
// That includes a joining node, because it gets the catalog only as a member of group 0. A leaving
// node stays a learner while other groups still use it. Once a leaving node has been dropped from
// the wanted members (Wants), it is not added again, because it still has its old replica of group
// 0, which was never destroyed.
func (p *planner) metaLearners(voters []wire.NodeID) []wire.NodeID {
	g := &p.group0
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
	return learners
}

// metaSize returns how many voters group 0 should have. voters are its wanted voters that are still
// eligible.
//
// The size is metaVoters (five), or the number of living nodes if that is lower. A voter that is
// gone would raise the quorum without ever voting. But lost nodes never take the size below three
// (smallSize), because a group of two voters needs two votes, just as a group of three does.
//
// Four or five voters may put a majority into one zone where three would not. For example, five
// voters on nodes in the zones A, A, A, B and C lose their majority with zone A. The size is then
// three, unless the cluster's replication asks for more.
func (p *planner) metaSize(voters []wire.NodeID) int {
	const smallSize = 3
	// living has the eligible nodes that are up, and the voters that are down but not yet absent. A
	// node that is down and has no vote is left out even if it is not absent. Such a node may have
	// been down for long without being marked absent, if the planning leader has only just started.
	living := slices.DeleteFunc(slices.Clone(p.nodeTable), func(node plannedNode) bool {
		return !node.eligible || node.absent || (node.down && !slices.Contains(voters, node.id))
	})
	// In a cluster without zones, more than metaVoters voters can only have been placed by an
	// operator. The number that the operator chose is stored nowhere else, so once lowered it would
	// never grow back. Therefore keep that number, unless voters are dead and there are too few
	// living nodes to replace them.
	if !p.zoned && len(voters) > metaVoters {
		staying := filter(voters, func(n wire.NodeID) bool { return !p.nodeTable.find(n).dead })
		return min(max(len(living), len(staying), smallSize), len(voters))
	}
	// Take one voter for each living node, within the bounds. Fall back to three if only that
	// survives the loss of a zone.
	size := min(max(len(living), smallSize), p.numEligible, metaVoters)
	if size > smallSize && p.v.Replication() <= smallSize &&
		!living.canSurviveZone(size) && living.canSurviveZone(smallSize) {
		return smallSize
	}
	return size
}

// canSurviveZone reports whether the given number of voters can be spread over the nodes in such a
// way that the loss of any one zone leaves a majority.
func (nodes nodeTable) canSurviveZone(voters int) bool {
	perZone := map[string]int{}
	capacity := 0
	for _, node := range nodes {
		// capacity counts the nodes that may get a voter. A zone may hold at most a minority of the
		// voters, such as 2 of 5. A node without a zone fails alone, so it always counts.
		if node.zone == "" || perZone[node.zone] < (voters-1)/2 {
			perZone[node.zone]++
			capacity++
		}
	}
	return capacity >= voters
}
