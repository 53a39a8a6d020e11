package causes

import (
	"slices"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/cluster/voters"
	"flotilla/internal/status/findings"
	"flotilla/raft/wire"
	"flotilla/server/survey"
)

// effect describes what one state of a group, such as leaderless, means for its clients.
//
// This file connects groups that are in trouble to the causes of that trouble. The status then
// says, for example, "node 3 is down, so 2 keyspaces take no writes". It uses these words:
//   - A finding is one symptom in the status, such as "these groups have no leader". Its Next is
//     the advice for the operator.
//   - A cause is what lies behind several findings, such as "node 3 is down".
//   - A draft is a cause that is still being assembled. The faults of nodes have their drafts
//     before this file runs.
//   - To fold a finding is to list it under a cause. The folder f does that for the status f.st.
//
// f.take removes and returns the findings of a kind that have no cause yet. f.ofKind returns the
// draft of a kind. f.explain returns the draft that accounts for a kind of finding on one of the
// given nodes. f.begin and f.report make new drafts. d.stopped lists the groups that take no writes
// because of the draft d.
type effect struct {
	state string
	// kind is the finding that reports the groups in this state.
	kind *findings.Kind
	// follows continues the sentence of a cause. alone is the whole sentence if no cause is known.
	// Each has a singular and a plural form, in which %s stands for the groups.
	follows, alone sentence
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

// affected is a special key in draft.groups. Every other key is a state, and lists the groups that
// are in that state because of the draft. affected lists every group in trouble that has a replica
// with the draft's fault, even if the group's state has another cause.
const affected = "affected"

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
func (f *folder) foldGroups() {
	// A new cluster that waits for its founders has no working groups yet, and that cause covers
	// them all.
	if f.ofKind(findings.FoundersAwaited) != nil {
		return
	}
	// These two findings are causes themselves: most voters of some groups were removed from the
	// cluster, or are out of service.
	for _, x := range slices.Concat(f.take(findings.MajorityRemoved), f.take(findings.MajorityOutOfService)) {
		f.report(x)
	}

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
			if d := f.explainReplica(r); d != nil && !endsWith(d.groups[affected], g) {
				d.groups[affected] = append(d.groups[affected], g)
			}
		}
	}

	for _, e := range effects {
		f.foldState(e, unexplained[e.state])
	}
	// The cause that has stopped the writes of group 0 also explains the finding that the catalog
	// has no majority.
	if d := f.find(func(d *draft) bool { return slices.ContainsFunc(d.stopped(), isMetadata) }); d != nil {
		d.fold(f.take(findings.CatalogWithoutMajority)...)
	}

	// Two causes are merged here: "groups lack a quorum because replicas are out of service", and
	// "replicas are out of service". If both concern exactly the same groups, the first takes over
	// the detail and the findings of the second.
	majorityOut := f.ofKind(findings.MajorityOutOfService)
	replicas := f.ofKind(findings.ReplicaOutOfService)
	if majorityOut != nil && replicas != nil && slices.Equal(majorityOut.stopped(), replicas.groups[affected]) {
		majorityOut.Detail = replicas.detail()
		majorityOut.fold(replicas.Findings...)
		f.drafts = slices.DeleteFunc(f.drafts, func(d *draft) bool { return d == replicas })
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
func (f *folder) foldState(e effect, unexplained []*protocol.GroupStatus) {
	explained := f.find(func(d *draft) bool { return len(d.groups[e.state]) > 0 })
	if len(unexplained) == 0 {
		if explained != nil {
			explained.fold(f.take(e.kind)...)
		}
		return
	}

	d := f.begin(Cause{
		Level: e.kind.Level,
		Code:  e.kind.Code,
		Text:  e.alone.about(f.tenants(unexplained)),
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
	case e.state != protocol.GroupShort:
		// Keep the finding's advice. The remaining cases apply only to under-replicated groups.
	case !slices.ContainsFunc(unexplained, func(g *protocol.GroupStatus) bool { return !g.Moving }):
		// All of the groups are being moved to other nodes.
		d.Next = "wait until the new replicas have caught up, and stop no node meanwhile"
	case slices.ContainsFunc(f.st.Nodes, func(n protocol.NodeStatus) bool {
		return n.State == catalog.NodeDraining.String()
	}):
		// Some node is being drained.
		d.Next = "add a node, or end the drain with `flotilla member drain ID --undo`"
	}
}

// replicasOf returns the replicas of g. A status that would be too large to send is sent without
// the replicas. In that case replicasOf returns only the voters on nodes that were not reached.
func (f *folder) replicasOf(g *protocol.GroupStatus) []protocol.ReplicaStatus {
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

// explainReplica returns the draft for the fault of r's node that accounts for the state of r,
// or nil.
func (f *folder) explainReplica(r protocol.ReplicaStatus) *draft {
	kind := kindOfReplica[r.State]
	if r.Reason == protocol.ReasonLeftClosed {
		kind = findings.LeftClosed
	}
	if kind == nil {
		return nil
	}
	return f.explain(kind.Code, r.Node)
}

// causeOf returns the cause of the state of g, or nil.
func (f *folder) causeOf(g *protocol.GroupStatus, replicas []protocol.ReplicaStatus) *draft {
	// blame returns the first draft that explains why a voter of g is in one of the states, or nil.
	blame := func(states ...string) *draft {
		var found []*draft
		for _, r := range replicas {
			if slices.Contains(states, r.State) && slices.Contains(g.Voters, r.Node) {
				found = append(found, f.explainReplica(r))
			}
		}
		return f.find(func(d *draft) bool { return slices.Contains(found, d) })
	}
	// quorumWithout reports whether g has a quorum if the voters in the given states do not count.
	quorumWithout := func(states ...string) bool {
		return voters.Count(g.Voters, func(id wire.NodeID) voters.Facts {
			out := func(r protocol.ReplicaStatus) bool {
				return r.Node == id && slices.Contains(states, r.State)
			}
			return voters.Facts{OutOfService: slices.ContainsFunc(replicas, out)}
		}).HasQuorum()
	}
	const down, out, empty = protocol.ReplicaDown, protocol.ReplicaOutOfService, protocol.ReplicaEmpty
	switch g.State {
	case protocol.GroupLeaderless:
		// Find out which of the missing voters cost the group its quorum.
		switch d := blame(down, out); {
		case survey.MajorityRemoved(f.st, g):
			return f.ofKind(findings.MajorityRemoved)
		case !quorumWithout(out) &&
			f.ofKind(findings.MajorityOutOfService) != nil &&
			blame(out) == f.ofKind(findings.ReplicaOutOfService):
			// The replicas that are out of service are enough to lose the quorum. And no fault of
			// their nodes explains them, since blame has found only the general draft "replicas are
			// out of service".
			return f.ofKind(findings.MajorityOutOfService)
		case !quorumWithout(empty):
			// So many voters were wiped that the others are no quorum. Repairing another cause
			// would not help, so the group stays unexplained.
			return nil
		case !quorumWithout(down, out, empty):
			// The voters that are down or out of service make the difference, so their fault is
			// the cause.
			return d
		}
		// Enough voters are up, so look for a broken link between them.
		return f.explain(findings.LinkDown.Code, slices.DeleteFunc(slices.Clone(g.Voters), f.isDown)...)
	case protocol.GroupStuck:
		return f.explain(findings.ReplicaStuck.Code, g.Leader)
	case protocol.GroupElecting, protocol.GroupUnknown:
		return blame(down, out, protocol.ReplicaUnknown)
	case protocol.GroupShort:
		if d := blame(down, out, empty); d != nil {
			return d
		}
		// A node that was wiped is a learner until it has caught up.
		return f.explain(findings.Rebuilding.Code, g.Learners...)
	}
	return nil
}

func (f *folder) isDown(id wire.NodeID) bool { return f.explain(findings.NodeDown.Code, id) != nil }
