package survey

import (
	"slices"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/preflight"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/util/phrase"
	"flotilla/raft/wire"
)

// This file has the advice about nodes that run without their data
// (internal/host/DESIGN.md#empty-directories). Such a node either waits, because a group may need
// its old data directory, or has rejoined, so that the catalog lists its replicas as lost. The
// members that a waiting node has asked report it in the finding DiskAwaited. Only the merged
// status knows all such nodes, and so the one command for them.

// maxFlagBytes bounds the flags of that command, so that the advice fits into
// protocol.MaxTextBytes.
const maxFlagBytes = 160

// dropEndedWaits removes the finding DiskAwaited about a node that some member reaches. The member
// that has reported it has yet to learn that the node is back.
func (m *merger) dropEndedWaits() {
	m.view.Findings = slices.DeleteFunc(m.view.Findings, func(f protocol.Finding) bool {
		return f.Code == findings.DiskAwaited.Code && f.Node == wire.NoNode && m.up[emit.Subject(f)]
	})
}

// waiting returns the nodes that wait to be admitted with another data directory.
func (m *merger) waiting() (ids []wire.NodeID) {
	for _, n := range m.view.Nodes {
		if !n.Reached && m.hasFinding(findings.DiskAwaited, n.ID) {
			ids = append(ids, n.ID)
		}
	}
	return ids
}

// lostVoters returns the members of g whose replica the catalog lists as lost.
func (m *merger) lostVoters(g *protocol.GroupStatus) []wire.NodeID {
	entry, _ := m.catalog.FindGroup(g.ID)
	return entry.Lost
}

// lostReplicasStep returns the step for the groups whose voters have rejoined without their
// replicas. It names the nodes whose old machines the operator has to declare off.
func (m *merger) lostReplicasStep() phrase.Step {
	var replaced []wire.NodeID
	for i := range m.view.Groups {
		g := &m.view.Groups[i]
		isLost := func(id wire.NodeID) bool { return slices.Contains(m.lostVoters(g), id) }
		if g.State == protocol.GroupLeaderless && catalog.MayServeOnOldMachines(g.Voters, isLost) {
			replaced = append(replaced, g.Voters...)
		}
	}
	if len(replaced) == 0 || len(m.waiting()) > 0 {
		return m.recoveryStep(findings.RecoverLostReplicas)
	}

	slices.Sort(replaced)
	ids := ops.NodeList(slices.Compact(replaced))
	if len(ids) > maxFlagBytes {
		ids = "IDS"
	}
	return findings.RecoverReplacedStep(ids, "`flotilla cluster recover --lost-disk "+ids+"`")
}

// waitingStep returns the step that stands for every recovery while nodes wait. Its target is the
// flags of the command.
func (m *merger) waitingStep(waiting []wire.NodeID) phrase.Step {
	isWaiting := func(id wire.NodeID) bool { return slices.Contains(waiting, id) }
	flags := "--lost-disk " + ops.NodeList(waiting)
	if gone := slices.DeleteFunc(m.gone(), isWaiting); len(gone) > 0 {
		flags = "--gone " + ops.NodeList(gone) + " " + flags
	}
	if len(flags) > maxFlagBytes {
		flags = "--gone IDS --lost-disk IDS"
	}
	// A cluster that has lost its quorum stays below the minimum serving level. If its level has no
	// record of disks that are given up, group 0 can be recovered only by removing the nodes.
	if m.catalog.Born && m.catalog.Level().Format("given-up") == 0 &&
		!quorumWithout(groupIn(m.view, wire.MetadataGroup), m.absent()) {
		flags = "--gone " + m.goneIDs()
	}

	name := findings.MountOrRecover
	if slices.ContainsFunc(m.down(), func(id wire.NodeID) bool { return !isWaiting(id) }) {
		name = findings.MountStartOrRecover
	}
	step, _ := findings.RecoveryStep(name, "`flotilla cluster recover "+flags+"`")
	step.Target = flags
	return step
}

// adviseWaiting gives the findings about the nodes that wait the step for all of them. If other
// nodes are refused, the step for those overrides it.
func (m *merger) adviseWaiting() {
	waiting := m.waiting()
	for i := range m.view.Findings {
		f := &m.view.Findings[i]
		isAboutDirectory := f.Code == findings.DiskAwaited.Code || f.Code == findings.NodeReverted.Code
		if isAboutDirectory && slices.Contains(waiting, emit.Subject(*f)) {
			emit.SetNext(f, m.waitingStep(waiting))
			f.Text += m.endOfWait(emit.Subject(*f))
		}
	}
	m.adviseLastServed()
}

// endOfWait returns the clause which says that the cluster may give up the directory of a waiting
// node by itself, or "" if it will not.
func (m *merger) endOfWait(id wire.NodeID) string {
	v := m.catalog
	if !v.WaitEnds(id) {
		return ""
	}
	for g := range v.Live() {
		if v.IsFragile(g) && g.Members.IsVoter(id) {
			return "; groups with a replication of 1 or 2 give the directory up after replace-after, " +
				"unless the node is in maintenance"
		}
	}
	return ""
}

// ofNoContact are the findings that a node makes if it reaches no member.
var ofNoContact = slices.Concat(ofMissingFounders, []string{
	findings.MajorityRemoved.Code, findings.MajorityOutOfService.Code, findings.NodeReverted.Code,
})

// adviseOutsider corrects the advice of an answering node that takes no part in the cluster. To it
// the nodes with the only good data look down, and the usual advice would be to give them up.
func (m *merger) adviseOutsider() {
	if !preflight.TakesNoPart(m.answering) {
		return
	}
	for i := range m.view.Findings {
		if f := &m.view.Findings[i]; slices.Contains(ofNoContact, f.Code) {
			emit.SetNext(f, findings.AskMember)
		}
	}
}

// correctRebuilding takes the groups that can elect nobody out of the findings Rebuilding. Only a
// leader rebuilds a replica, so waiting does not help there.
func (m *merger) correctRebuilding(nameOf func(wire.GroupID) string) {
	var corrected []protocol.Finding
	for _, f := range m.view.Findings {
		if f.Code != findings.Rebuilding.Code {
			corrected = append(corrected, f)
			continue
		}
		rebuilt, anyStuck := m.groupsAwaitingVote(f.Node)
		if !anyStuck {
			corrected = append(corrected, f)
		} else if len(rebuilt) > 0 {
			text := phrase.Of("node %d does not vote yet in %s", f.Node, phrase.Groups(rebuilt, nameOf))
			next := phrase.Next(f.Facts.Step, f.Next)
			corrected = append(corrected, emit.OnNode(f.Node, findings.Rebuilding, text, next))
		}
	}
	m.view.Findings = corrected
}

// groupsAwaitingVote returns the groups that lack the vote of a node and can give it back, and
// whether there are others that cannot, because they have no quorum.
func (m *merger) groupsAwaitingVote(node wire.NodeID) (rebuilt []wire.GroupID, anyStuck bool) {
	absent := m.absent()
	for i := range m.view.Groups {
		g := &m.view.Groups[i]
		var empty []wire.NodeID
		for _, r := range g.Replicas {
			if r.State == protocol.ReplicaEmpty {
				empty = append(empty, r.Node)
			}
		}
		isToVote := slices.Contains(g.WantedVoters, node) && !slices.Contains(g.Voters, node)
		switch {
		case !isToVote && !slices.Contains(empty, node):
			// The group does not wait for this node.
		case quorumWithout(g, slices.Concat(absent, empty)):
			rebuilt = append(rebuilt, g.ID)
		default:
			anyStuck = true
		}
	}
	return rebuilt, anyStuck
}
