package survey

import (
	"cmp"
	"slices"

	"flotilla/client/protocol"
	"flotilla/raft/voters"
	"flotilla/raft/wire"
)

// maxLag is the number of entries that a replica may be behind before it counts as lagging. It is
// generous, because nodes report at slightly different moments, so a busy group always shows some
// lag. A replica also counts as lagging if a node of a newer release reports it as such
// (multiraft.GroupStatus.Behind).
const maxLag = 5000

// replicaReports combines what the replicas of one group report.
type replicaReports struct {
	// furthest is the replica that has applied most, so it has the newest membership. It is nil if
	// no replica has reported.
	furthest *protocol.GroupStatus
	term     wire.Term
	leader   wire.NodeID // the leader of term, or NoNode
	commit   wire.Index
	// electionOverdue is set if some replica has been without a leader for longer than an election
	// takes.
	electionOverdue bool
	// someOutOfService is set if some node says that its own replica is out of service.
	someOutOfService bool
}

// collectReports combines the reports on one group. It takes no term and no members from replicas
// that are empty or out of service.
func (m *merger) collectReports(id wire.GroupID) (combined replicaReports) {
	for _, node := range m.reporters {
		g := groupIn(m.reports[node], id)
		combined.electionOverdue = combined.electionOverdue || g.State == protocol.GroupLeaderless
		isOutOfService := problemIn(g, node).State == protocol.ReplicaOutOfService
		combined.someOutOfService = combined.someOutOfService || isOutOfService
		// A term of 0 means that the node has no replica, or an empty one.
		if g.Term == 0 || isOutOfService {
			continue
		}
		if combined.furthest == nil || g.Applied > combined.furthest.Applied {
			combined.furthest = g
		}
		// Take the leader from the highest term, and from the first replica in that term that
		// knows one.
		if g.Term > combined.term || (g.Term == combined.term && combined.leader == wire.NoNode) {
			combined.term, combined.leader = g.Term, g.Leader
		}
		combined.commit = max(combined.commit, g.Commit)
	}

	if atLeader := groupIn(m.reports[combined.leader], id); atLeader.Term == combined.term &&
		atLeader.Leader != combined.leader {
		// The leader's own report is from the same term, and does not name it as the leader. So it
		// has stepped down, and its followers do not know yet.
		combined.leader = wire.NoNode
	}
	return combined
}

// mergeGroup works out the status of one group from the reports of all nodes. A report is what one
// node says of itself and its replicas. m.reports has them by node, m.reporters lists the nodes
// that have sent one, and m.answering is the report of the node that answers the client. g begins
// as a copy from the report with the newest catalog, and is completed in these steps:
//
//  1. collectReports finds the newest term, its leader, and the newest membership.
//  2. replicaStatus gives each member a state, such as down, lagging or ok.
//  3. The working voters are counted, and stateOf gives the group a state.
//
// groupIn looks a group up in a report. It returns an empty status, whose term is 0, if the report
// is nil or lacks the group.
func (m *merger) mergeGroup(g *protocol.GroupStatus) {
	combined, own := m.collectReports(g.ID), groupIn(m.answering, g.ID)
	entry, _ := m.catalog.PeekGroup(g.ID)
	g.Name = entry.PlainName
	g.Term, g.Commit, g.Applied = combined.term, combined.commit, 0
	if combined.furthest != nil {
		g.Voters = combined.furthest.Voters
		g.Learners = combined.furthest.Learners
		g.Applied = combined.furthest.Applied
	} else if len(g.Voters) == 0 && combined.someOutOfService {
		// A replica whose log cannot be read does not know its members, so go by the catalog.
		g.Voters, g.Learners = entry.Members.Voters, entry.Members.Learners
	}

	members := slices.Concat(g.Voters, g.Learners)
	// If the answering node has a replica, or is to get one, Commit and Applied are its own.
	if slices.Contains(members, m.answering.Node) || slices.Contains(g.WantedVoters, m.answering.Node) {
		g.Commit, g.Applied = own.Commit, own.Applied
	}

	g.Leader = wire.NoNode
	// Work out the state of each replica. The reported leader counts only if its replica works.
	g.Replicas = make([]protocol.ReplicaStatus, len(members))
	for i, node := range members {
		g.Replicas[i] = m.replicaStatus(g.ID, node, &combined)
	}

	factsAbout := func(node wire.NodeID) voters.Facts { return Replica(g, node) }
	if slices.Contains(members, combined.leader) && factsAbout(combined.leader).Works() {
		g.Leader = combined.leader
	}

	// VotersDue is how many working voters the group should have. It comes from g's report, or else
	// from the answering node's, and is raised to the number that the catalog wants. Short is how
	// many of those the group lacks.
	tally := voters.Count(g.Voters, factsAbout)
	g.VotersDue = max(cmp.Or(g.VotersDue, own.VotersDue), len(g.WantedVoters))
	g.Short = max(g.VotersDue-tally.Working, 0)
	g.State = stateOf(g, &combined)
	if !tally.HasQuorum() {
		// A sleeping leader may not have noticed that it has lost its quorum.
		g.Leader = wire.NoNode
		g.State = protocol.GroupLeaderless
	}
	// An only voter that is held says that clients find no leader. It still leads for exports.
	if len(g.Voters) == 1 && groupIn(m.reports[g.Leader], g.ID).State == protocol.GroupLeaderless {
		g.State = protocol.GroupLeaderless
	}
}

// stateOf returns the state of a group in which a majority of the voters work.
func stateOf(g *protocol.GroupStatus, combined *replicaReports) string {
	switch {
	case combined.furthest == nil:
		return protocol.GroupUnknown
	case g.Leader == wire.NoNode && combined.electionOverdue:
		return protocol.GroupLeaderless
	case g.Leader == wire.NoNode:
		return protocol.GroupElecting
	case problemIn(g, g.Leader).State == protocol.ReplicaStuck:
		return protocol.GroupStuck
	case g.Short > 0:
		return protocol.GroupShort
	case slices.ContainsFunc(g.Replicas, isUnhealthy):
		// Enough voters work, but some replica does not keep up.
		return protocol.GroupLagging
	}
	return protocol.GroupOK
}

// isUnhealthy reports whether r is out of service, stuck or lagging. Those are the states for which
// replicaFindings has a finding.
func isUnhealthy(r protocol.ReplicaStatus) bool { return replicaFindings[r.State].kind != nil }

// replicaStatus returns the state of the replica of group id on one node.
func (m *merger) replicaStatus(id wire.GroupID, node wire.NodeID, combined *replicaReports) protocol.ReplicaStatus {
	report := m.reports[node]
	g := groupIn(report, id)
	r := problemIn(g, node)
	leadersView := problemIn(groupIn(m.reports[combined.leader], id), node)
	if report == nil || report.Verdict == "" {
		// The node has sent no report, or only its basic status, which has no verdict on its health
		// and lists no problems. Use what the leader says about the replica instead. The leader
		// knows which replicas refuse its messages.
		r = leadersView
	}
	if g.Term != 0 {
		r.Applied, r.Lag = g.Applied, uint64(combined.commit-min(g.Applied, combined.commit))
	}

	switch {
	case !m.up[node]:
		r.State, r.Reason = protocol.ReplicaDown, ""
	case hasFailed(report):
		r.State = protocol.ReplicaOutOfService
	case r.State != "":
		// Keep the problem that was reported.
	case report == nil:
		r.State = protocol.ReplicaUnknown
	case g.Term == 0:
		r.State = protocol.ReplicaEmpty
	case r.Lag > maxLag:
		r.State = protocol.ReplicaLagging
	case r.Lag > 0 && leadersView.State == protocol.ReplicaLagging:
		r.State = protocol.ReplicaLagging
	default:
		r.State = protocol.ReplicaOK
	}
	return r
}

// hasFailed reports whether a node says that it has failed. report may be nil.
func hasFailed(report *protocol.Status) bool {
	return report != nil &&
		slices.ContainsFunc(report.Findings, func(f protocol.Finding) bool {
			return f.Code == NodeFailed
		})
}

// problemIn returns the status that g gives the replica on node. A node's report lists only the
// replicas that have a problem. For any other replica, the result has an empty State.
func problemIn(g *protocol.GroupStatus, node wire.NodeID) protocol.ReplicaStatus {
	for _, r := range g.Replicas {
		if r.Node == node {
			return r
		}
	}
	return protocol.ReplicaStatus{Node: node}
}

// WorstFirst returns up to n of the groups, those in the worst state first. Groups in the same
// state keep their order, which is by id.
func WorstFirst(groups []protocol.GroupStatus, n int) []protocol.GroupStatus {
	worst := []protocol.GroupStatus{}
	for _, state := range []string{
		protocol.GroupLeaderless, protocol.GroupStuck, protocol.GroupElecting, protocol.GroupShort,
		protocol.GroupUnknown,
		protocol.GroupLagging, protocol.GroupOK, "",
	} {
		for i := 0; i < len(groups) && len(worst) < n; i++ {
			if groups[i].State == state {
				worst = append(worst, groups[i])
			}
		}
	}
	return worst
}
