package causes

import (
	"slices"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/survey"
	"flotilla/raft/voters"
	"flotilla/raft/wire"
)

// This file is the second pass of Of. It finds out why each group is in trouble, so that the status
// can say "node 3 is down, so 2 keyspaces take no writes". The first pass (nodes.go) has already
// made a draft, a cause that is still being assembled, for each fault of nodes. This pass adds each
// troubled group to the draft that explains its state. It then folds (lists) findings such as
// "these groups have no leader" under those drafts.

// effect describes what one state of a group, such as leaderless, means for its clients.
type effect struct {
	state string
	// kind is the finding that reports the groups in this state.
	kind *findings.Kind
	// afterCause continues the sentence of a cause. withoutCause is the whole sentence if no cause
	// is known. Each has a singular and a plural form, in which %s stands for the groups.
	afterCause, withoutCause sentence
}

var noWrites = sentence{", so %s takes no writes", ", so %s take no writes"}

// effects lists the effect of each state, the worst first. GroupShort means under-replicated.
var effects = []effect{
	{
		protocol.GroupLeaderless, findings.GroupLeaderless, noWrites,
		sentence{"%s has no leader, and takes no writes", "%s have no leader, and take no writes"},
	},
	{
		protocol.GroupStuck, findings.GroupStuck, noWrites,
		sentence{"the leader of %s is stuck, and takes no writes", "the leaders of %s are stuck, and take no writes"},
	},
	{
		protocol.GroupElecting, findings.GroupElecting,
		sentence{", so %s is electing a leader", ", so %s are electing a leader"},
		sentence{"%s is electing a leader", "%s are electing a leader"},
	},
	{
		protocol.GroupShort, findings.GroupShort,
		sentence{", so %s is under-replicated", ", so %s are under-replicated"},
		sentence{"%s is under-replicated", "%s are under-replicated"},
	},
	{
		protocol.GroupUnknown, findings.GroupUnknown,
		sentence{", so the state of %s is not known", ", so the state of %s is not known"},
		sentence{"no replica of %s has reported", "no replica of %s has reported"},
	},
}

// affectedKey is a special key in draft.groups. Every other key is a state, and lists the groups
// that are in that state because of the draft. The entry for affectedKey lists every group in
// trouble that has a replica with the draft's fault, even if the group's state has another cause.
const affectedKey = "affected"

// kindOfReplica maps the state of a replica to the kind of finding that reports it. ReplicaEmpty is
// a replica whose disk was wiped.
var kindOfReplica = map[string]*findings.Kind{
	protocol.ReplicaDown:         findings.NodeDown,
	protocol.ReplicaUnknown:      findings.NodeSilent,
	protocol.ReplicaEmpty:        findings.Rebuilding,
	protocol.ReplicaOutOfService: findings.ReplicaOutOfService,
	protocol.ReplicaStuck:        findings.ReplicaStuck,
	protocol.ReplicaLagging:      findings.ReplicaLagging,
}

// foldGroups assigns each group that is in trouble to its cause, and then folds the findings about
// groups under those causes.
func (f *grouper) foldGroups() {
	// A new cluster that waits for its founders has no working groups yet, and that cause covers
	// them all.
	if f.draftOfKind(findings.FoundersAwaited) != nil {
		return
	}
	// These two findings are causes themselves: most voters of some groups were removed from the
	// cluster, or are out of service.
	for _, x := range slices.Concat(f.take(findings.MajorityRemoved), f.take(findings.MajorityOutOfService)) {
		f.addDirect(x)
	}

	unexplained := f.assignGroups()
	for _, e := range effects {
		f.foldState(e, unexplained[e.state])
	}
	// The cause that has stopped the writes of group 0 also explains the finding that the catalog
	// has no majority.
	if d := f.find(func(d *draft) bool { return slices.ContainsFunc(d.stoppedGroups(), isMetadata) }); d != nil {
		d.fold(f.take(findings.CatalogWithoutMajority)...)
	}

	f.mergeOutOfService()
}

// assignGroups adds each group that is in trouble to the draft of its cause. It returns the groups
// without a known cause, by their state.
func (f *grouper) assignGroups() map[string][]*protocol.GroupStatus {
	unexplained := map[string][]*protocol.GroupStatus{}
	for i := range f.st.Groups {
		g := &f.st.Groups[i]
		if g.State == protocol.GroupOK {
			continue
		}
		replicas := f.replicasOf(g)
		cause := f.causeOf(g, replicas)
		if cause != nil {
			cause.groups[g.State] = append(cause.groups[g.State], g)
		} else {
			unexplained[g.State] = append(unexplained[g.State], g)
		}
		for _, r := range replicas {
			// endsWith keeps g from being added twice if several of its replicas have the
			// same fault.
			if d := f.faultOfReplica(r); d != nil && !endsWith(d.groups[affectedKey], g) {
				d.groups[affectedKey] = append(d.groups[affectedKey], g)
			}
		}
	}

	return unexplained
}

// mergeOutOfService merges two causes that may tell the same story: "groups lack a quorum because
// replicas are out of service" (majorityOut), and "replicas are out of service" (replicasOut). It
// does so only if both concern exactly the same groups.
func (f *grouper) mergeOutOfService() {
	majorityOut := f.draftOfKind(findings.MajorityOutOfService)
	replicasOut := f.draftOfKind(findings.ReplicaOutOfService)
	if majorityOut != nil && replicasOut != nil &&
		slices.Equal(majorityOut.stoppedGroups(), replicasOut.groups[affectedKey]) {
		majorityOut.Detail = replicasOut.detail()
		majorityOut.fold(replicasOut.Findings...)
		f.drafts = slices.DeleteFunc(f.drafts, func(d *draft) bool { return d == replicasOut })
	}
}

func isMetadata(g *protocol.GroupStatus) bool { return g.ID == wire.MetadataGroup }

func endsWith(list []*protocol.GroupStatus, g *protocol.GroupStatus) bool {
	return len(list) > 0 && list[len(list)-1] == g
}

// foldState folds the finding that reports the groups in the state e.state. unexplained lists those
// of the groups for which no cause was found. If there are none, the finding goes under the first
// cause that explains one of the groups. Otherwise the unexplained groups become a cause of their
// own, which gets the finding.
func (f *grouper) foldState(e effect, unexplained []*protocol.GroupStatus) {
	explained := f.find(func(d *draft) bool { return len(d.groups[e.state]) > 0 })
	if len(unexplained) == 0 {
		if explained != nil {
			explained.fold(f.take(e.kind)...)
		}
		return
	}

	d := f.newDraft(Cause{
		Level: e.kind.Level,
		Code:  e.kind.Code,
		Text:  e.withoutCause.about(f.phraseFor(unexplained)),
	})
	d.groups[e.state] = unexplained
	for _, x := range f.take(e.kind) {
		d.fold(x)
		d.Next = x.Next
	}

	switch {
	case e.state == protocol.GroupLeaderless && explained != nil:
		// Some leaderless groups have a cause, and the finding's advice (Next) is meant for those.
		// The unexplained groups need advice of their own.
		d.Next = "check the logs of their nodes, and the network between them"
	case e.state == protocol.GroupShort && allMoving(unexplained):
		d.Next = "wait until the new replicas have caught up, and stop no node meanwhile"
	case e.state == protocol.GroupShort && f.anyNodeDraining():
		d.Next = "add a node, or end the drain with `flotilla member drain ID --undo`"
	}
}

// allMoving reports whether all groups are being moved to other nodes.
func allMoving(groups []*protocol.GroupStatus) bool {
	for _, g := range groups {
		if !g.Moving {
			return false
		}
	}
	return true
}

func (f *grouper) anyNodeDraining() bool {
	return slices.ContainsFunc(f.st.Nodes, func(n protocol.NodeStatus) bool {
		return n.State == catalog.NodeDraining.String()
	})
}

// replicasOf returns the replicas of g. A status that would be too large to send is sent without
// the replicas. In that case replicasOf returns only the voters on nodes that were not reached.
func (f *grouper) replicasOf(g *protocol.GroupStatus) []protocol.ReplicaStatus {
	if len(g.Replicas) > 0 {
		return g.Replicas
	}
	var down []protocol.ReplicaStatus
	for _, n := range f.st.Nodes {
		if !n.Reached && slices.Contains(g.Voters, n.ID) {
			down = append(down, protocol.ReplicaStatus{Node: n.ID, State: protocol.ReplicaDown})
		}
	}
	return down
}

// faultOfReplica returns the draft for the fault of r's node that accounts for the state of r, or
// nil.
func (f *grouper) faultOfReplica(r protocol.ReplicaStatus) *draft {
	kind := kindOfReplica[r.State]
	// The operator has kept this replica out of service, with the flag --leave-closed.
	if r.Reason == protocol.ReasonLeftClosed {
		kind = findings.LeftClosed
	}
	if kind == nil {
		return nil
	}
	return f.faultExplaining(kind.Code, r.Node)
}

// causeOf returns the cause of the state of g, or nil.
func (f *grouper) causeOf(g *protocol.GroupStatus, replicas []protocol.ReplicaStatus) *draft {
	switch g.State {
	case protocol.GroupLeaderless:
		return f.causeOfLeaderless(g, replicas)
	case protocol.GroupStuck:
		return f.faultExplaining(findings.ReplicaStuck.Code, g.Leader)
	case protocol.GroupElecting, protocol.GroupUnknown:
		return f.blameVoters(g, replicas, protocol.ReplicaDown, protocol.ReplicaOutOfService, protocol.ReplicaUnknown)
	case protocol.GroupShort:
		d := f.blameVoters(g, replicas, protocol.ReplicaDown, protocol.ReplicaOutOfService, protocol.ReplicaEmpty)
		if d != nil {
			return d
		}
		// A node that was wiped is a learner until it has caught up.
		return f.faultExplaining(findings.Rebuilding.Code, g.Learners...)
	}
	return nil
}

// causeOfLeaderless returns the reason why g has no leader, or nil. It finds out which of the
// missing voters cost the group its quorum.
func (f *grouper) causeOfLeaderless(g *protocol.GroupStatus, replicas []protocol.ReplicaStatus) *draft {
	const down, out, empty = protocol.ReplicaDown, protocol.ReplicaOutOfService, protocol.ReplicaEmpty
	if survey.MajorityRemoved(f.st, g) {
		return f.draftOfKind(findings.MajorityRemoved)
	}

	majorityOut := f.draftOfKind(findings.MajorityOutOfService)
	if majorityOut != nil && !hasQuorumWithout(g, replicas, out) {
		// The replicas that are out of service are enough to lose the quorum. That is the cause,
		// unless a more specific fault of their nodes explains them.
		if f.blameVoters(g, replicas, out) == f.draftOfKind(findings.ReplicaOutOfService) {
			return majorityOut
		}
	}
	if !hasQuorumWithout(g, replicas, empty) {
		// So many voters were wiped that the others are no quorum. Repairing another cause would
		// not help, so the group stays unexplained.
		return nil
	}
	if !hasQuorumWithout(g, replicas, down, out, empty) {
		// The voters that are down or out of service make the difference.
		return f.blameVoters(g, replicas, down, out)
	}

	// Enough voters are up, so look for a broken path between them.
	votersUp := slices.DeleteFunc(slices.Clone(g.Voters), f.isDown)
	return f.faultExplaining(findings.LinkDown.Code, votersUp...)
}

// blameVoters returns the first draft that explains why a voter of g is in one of the states, or
// nil.
func (f *grouper) blameVoters(g *protocol.GroupStatus, replicas []protocol.ReplicaStatus, states ...string) *draft {
	var found []*draft
	for _, r := range replicas {
		if slices.Contains(states, r.State) && slices.Contains(g.Voters, r.Node) {
			found = append(found, f.faultOfReplica(r))
		}
	}
	return f.find(func(d *draft) bool { return slices.Contains(found, d) })
}

// hasQuorumWithout reports whether g has a quorum if the voters in the given states do not count.
func hasQuorumWithout(g *protocol.GroupStatus, replicas []protocol.ReplicaStatus, states ...string) bool {
	return voters.Count(g.Voters, func(id wire.NodeID) voters.Facts {
		isExcluded := func(r protocol.ReplicaStatus) bool {
			return r.Node == id && slices.Contains(states, r.State)
		}
		return voters.Facts{OutOfService: slices.ContainsFunc(replicas, isExcluded)}
	}).HasQuorum()
}

func (f *grouper) isDown(id wire.NodeID) bool {
	d := f.faultExplaining(findings.NodeDown.Code, id)
	return d != nil && !d.isBrokenPath()
}
