package survey

import (
	"slices"

	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/util/phrase"
	"flotilla/raft/voters"
	"flotilla/raft/wire"
)

// This file has the advice that the cluster's status gives when groups have lost their quorum. It
// works on m.view, the status that was merged from the nodes' reports. A finding's step is what the
// operator should do next. The parameter nameOf returns the name of the keyspace that a group
// holds.
//
// A node is "absent" if it is down (not Reached), or was removed from the cluster. If a group
// cannot have a quorum without the absent nodes, the operator must either start them, or give them
// up with `flotilla cluster recover --gone IDS`. All findings name that command with the
// same nodes.
//
// A keyspace that is set aside gets the same advice. No client uses it, but the absent nodes may
// have the only copy of some of its writes, and would obey a deletion when they return.

// maxGoneBytes bounds the length of the list of ids after --gone, so that the advice fits into
// protocol.MaxTextBytes.
const maxGoneBytes = 192

// absent returns the nodes that are down or removed.
func (m *merger) absent() (absent []wire.NodeID) {
	for _, n := range m.view.Nodes {
		if !n.Reached || n.State == "removed" {
			absent = append(absent, n.ID)
		}
	}
	return absent
}

// down returns the nodes that have run, were not removed, and are out of reach.
func (m *merger) down() (down []wire.NodeID) {
	for _, n := range m.view.Nodes {
		if !n.Reached && n.State != "removed" && n.State != "listed" {
			down = append(down, n.ID)
		}
	}
	return down
}

// gone returns the nodes that a recovery has to name. Those are all members that are down, because
// the command fails if a member that it does not name is silent. A node that was removed, or has
// never started (its state is "listed"), is named only if it is still a voter of some group.
func (m *merger) gone() (gone []wire.NodeID) {
	for _, n := range m.view.Nodes {
		if n.Reached && n.State != "removed" {
			continue
		}
		votes := func(g protocol.GroupStatus) bool { return slices.Contains(g.Voters, n.ID) }
		if (n.State != "removed" && n.State != "listed") || slices.ContainsFunc(m.view.Groups, votes) {
			gone = append(gone, n.ID)
		}
	}
	return gone
}

// goneIDs returns the argument of `cluster recover --gone`.
func (m *merger) goneIDs() string {
	ids := ops.NodeList(m.gone())
	// The command refuses an incomplete list, so show a placeholder instead of cutting it.
	if len(ids) > maxGoneBytes {
		ids = "IDS"
	}
	return ids
}

// recoveryStep returns the step that package findings has under name, with the command filled in.
// Its target is the nodes that the command gives up. While nodes wait, their step is returned.
func (m *merger) recoveryStep(name string) phrase.Step {
	if waiting := m.waiting(); len(waiting) > 0 {
		return m.waitingStep(waiting)
	}
	gone := m.goneIDs()
	step, _ := findings.RecoveryStep(name, findings.RecoverCommand(gone))
	step.Target = gone
	return step
}

// needsRecovery reports whether a group cannot have a quorum without the absent nodes.
func (m *merger) needsRecovery() bool {
	absent := m.absent()
	return slices.ContainsFunc(m.view.Groups, func(g protocol.GroupStatus) bool {
		return g.State == protocol.GroupLeaderless &&
			!quorumWithout(&g, slices.Concat(absent, m.lostVoters(&g)))
	})
}

// isStalled reports whether g needs a node that is down only because other voters are out of
// service. Those are too few to cost the quorum by themselves, which checkMajorities reports.
func (m *merger) isStalled(g protocol.GroupStatus) bool {
	out, _ := m.votersOutOfService(&g)
	return g.State == protocol.GroupLeaderless && len(out) > 0 &&
		quorumWithout(&g, out) && !quorumWithout(&g, slices.Concat(out, m.down()))
}

// adviseRecovery changes the advice of earlier findings if a recovery is needed. It concerns two
// findings about a node that is down: NodeDown, if it advises removing the node, and
// ReplacementHeld, which says that the node is not being replaced. A removal is refused while a
// group needs that node for its quorum. So both get the advice to start the node or to recover
// instead.
func (m *merger) adviseRecovery() {
	var step string
	switch {
	case m.needsRecovery():
		step = findings.StartOrRecover
	case slices.ContainsFunc(m.view.Groups, m.isStalled):
		step = findings.StartOrRecoverStalled
	default:
		return
	}
	for i := range m.view.Findings {
		f := &m.view.Findings[i]
		advisesRemoval := f.Code == findings.NodeDown.Code && f.Facts.Step == startOrRemove.Name
		if advisesRemoval || f.Code == findings.ReplacementHeld.Code {
			emit.SetNext(f, m.recoveryStep(step))
		}
	}
}

// leaderlessAdvice returns the most urgent step for the groups without a leader. It suggests a
// recovery only if absent nodes are the cause.
func (m *merger) leaderlessAdvice() phrase.Step {
	// Note which causes occur among the groups without a leader:
	//   - down: the group's quorum needs nodes that are down.
	//   - removed: its quorum needs nodes that were removed.
	//   - lost: its quorum needs replicas that went with the disks of nodes that have rejoined.
	var down, removed, lost bool
	absent := m.absent()
	for _, g := range m.view.Groups {
		switch {
		case g.State != protocol.GroupLeaderless:
		case quorumWithout(&g, slices.Concat(absent, m.lostVoters(&g))):
			// The nodes that are up would be a quorum, so the cause is something else.
		case MajorityRemoved(m.view, &g):
			removed = true
		case len(m.down()) == 0 && len(m.lostVoters(&g)) > 0:
			lost = true
		default:
			down = true
		}
	}

	switch {
	case down:
		return m.recoveryStep(findings.StartOrRecover)
	case removed:
		return m.adviceAfterRemovals()
	case lost:
		return m.lostReplicasStep()
	case slices.ContainsFunc(m.view.Groups, m.isStalled):
		return m.recoveryStep(findings.StartOrRecoverStalled)
	}
	return phrase.Next("follow_others",
		"a leader needs a quorum of working voters: follow the other findings, and check the network between the nodes")
}

// adviceAfterRemovals returns the next step for groups that have lost their quorum because nodes
// were removed. The step differs if other nodes, which have run and were not removed, are down too,
// and if none of those groups has a replica left.
func (m *merger) adviceAfterRemovals() phrase.Step {
	if len(m.down()) > 0 {
		return m.recoveryStep(findings.RecoverRemovedAndDown)
	}
	hasSurvivor := func(g protocol.GroupStatus) bool { return MajorityRemoved(m.view, &g) && m.hasReplicaLeft(&g) }
	if !slices.ContainsFunc(m.view.Groups, hasSurvivor) {
		return m.recoveryStep(findings.RecoverOrGiveUp)
	}
	return m.recoveryStep(findings.RecoverRemoved)
}

// hasReplicaLeft reports whether a node that was not removed may have any state of g.
func (m *merger) hasReplicaLeft(g *protocol.GroupStatus) bool {
	removed := removedNodes(m.view)
	return slices.ContainsFunc(g.Replicas, func(r protocol.ReplicaStatus) bool {
		return r.State != protocol.ReplicaEmpty && !slices.Contains(removed, r.Node)
	})
}

// checkCatalog adds a finding if the absent nodes leave group 0 without a majority.
func (m *merger) checkCatalog() {
	absent := m.absent()
	for _, g := range m.view.Groups {
		if g.ID == wire.MetadataGroup && g.State == protocol.GroupLeaderless && !quorumWithout(&g, absent) {
			text := "group 0 has no majority, so the cluster cannot be changed"
			if slices.ContainsFunc(m.view.Groups, isHeld) {
				text += ", and a group's only voter serves no client after its start"
			}
			m.addFinding(findings.CatalogWithoutMajority, phrase.Words(text), m.recoveryStep(findings.StartOrRecover))
		}
	}
}

// isHeld reports whether g's only voter leads, but waits for group 0 before it serves clients.
func isHeld(g protocol.GroupStatus) bool {
	return g.State == protocol.GroupLeaderless && g.Leader != wire.NoNode
}

// checkRemovals adds a finding for the data groups of which a majority of the voters was removed.
func (m *merger) checkRemovals(nameOf func(wire.GroupID) string) {
	var groups []wire.GroupID
	for _, g := range m.view.Groups {
		if g.ID != wire.MetadataGroup && g.State != protocol.GroupOK && MajorityRemoved(m.view, &g) {
			groups = append(groups, g.ID)
		}
	}
	if len(groups) > 0 {
		text := phrase.Of("removed nodes held the quorum of %s", phrase.Groups(groups, nameOf))
		m.addFinding(findings.MajorityRemoved, text, m.adviceAfterRemovals())
	}
}

// MajorityRemoved reports whether so many voters of g were removed from the cluster that the others
// cannot form a quorum, even if all of them are up.
func MajorityRemoved(st *protocol.Status, g *protocol.GroupStatus) bool {
	return len(g.Voters) > 0 && !quorumWithout(g, removedNodes(st))
}

func removedNodes(st *protocol.Status) (removed []wire.NodeID) {
	for _, n := range st.Nodes {
		if n.State == "removed" {
			removed = append(removed, n.ID)
		}
	}
	return removed
}

// quorumWithout reports whether g would have a quorum if only the voters in out did not work.
func quorumWithout(g *protocol.GroupStatus, out []wire.NodeID) bool {
	return voters.Count(g.Voters, func(id wire.NodeID) voters.Facts {
		return voters.Facts{OutOfService: slices.Contains(out, id)}
	}).HasQuorum()
}
