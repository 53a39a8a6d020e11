package survey

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/status/findings"
	"flotilla/internal/status/findings/emit"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// ErrNoAnswer says that a node let the time for its report pass. That is a fault. A refusal is not,
// because a node need not serve clients.
var ErrNoAnswer = errors.New("no answer in time")

// NodeFailed is the code of the finding by which a node says that its loop or its log has stopped.
// None of its replicas votes then.
const NodeFailed = findings.NodeFailedCode

// Foreign is the finding for a member at whose address a node of another cluster answers.
func Foreign(id wire.NodeID) protocol.Finding {
	return emit.Finding(findings.NodeForeign,
		fmt.Sprintf("node %d runs, but belongs to another cluster", id),
		"after a restore, stop every node of the old cluster, and let one that was restored alone join with an empty data directory; "+
			"at a first start, give all nodes the same list and CA, and empty data directories")
}

// Reverted is the finding for a member that has stopped taking part because its data directory went
// back in time.
func Reverted(id wire.NodeID) protocol.Finding {
	return emit.Finding(findings.NodeReverted,
		fmt.Sprintf("node %d runs, but its data directory is an older copy", id),
		"keep all nodes running: it rejoins by itself once every group has a quorum without it")
}

// groupFindings has the finding for groups in the state that its code ends with. Their names follow
// the text.
var groupFindings = []protocol.Finding{
	emit.Finding(findings.GroupLeaderless, "no leader in ", ""),
	emit.Finding(findings.GroupStuck, "no progress in ", "see the leader's log, and check its disk"),
	emit.Finding(findings.GroupElecting, "an election is under way in ", "ask again in a few seconds"),
	emit.Finding(findings.GroupShort, "too few working replicas in ", "stop no further node until this has passed"),
	emit.Finding(findings.GroupUnknown, "no report from any replica of ", "ask a node that has a replica"),
}

// replicaFindings has the finding for a node's replicas in a state.
var replicaFindings = map[string]struct {
	kind       *findings.Kind
	text, next string
}{
	protocol.ReplicaOutOfService: {findings.ReplicaOutOfService, "out of service", "see the node's log"},
	protocol.ReplicaStuck:        {findings.ReplicaStuck, "stuck", "see the node's log"},
	protocol.ReplicaLagging:      {findings.ReplicaLagging, "far behind", "if it does not catch up, check that node's disk and network"},
}

var levels = []string{protocol.LevelOutage, protocol.LevelFault, protocol.LevelWarning}

// evaluate gives the view its findings and its verdict. Within a level, causes come before their
// effects.
func (m *merger) evaluate() {
	for _, id := range m.reporters {
		for _, f := range m.reports[id].Findings {
			m.add(f)
		}
	}

	m.checkNodes()
	m.checkReplicas()
	nameOf := m.view.Names()
	m.adviseRecovery(nameOf)
	m.checkCatalog()
	m.checkRemovals(nameOf)
	m.checkMajorities(nameOf)
	m.checkKeyspaces()
	byState := map[string][]wire.GroupID{}
	for _, g := range m.view.Groups {
		if g.State != protocol.GroupShort || g.Short > m.votersLeftClosed(&g) {
			byState[g.State] = append(byState[g.State], g.ID)
		}
	}

	for _, f := range groupFindings {
		if ids := byState[strings.TrimPrefix(f.Code, "group_")]; len(ids) > 0 {
			if f.Code == findings.GroupLeaderless.Code {
				f.Next = m.leaderlessAdvice(nameOf)
			}
			f.Text += Names("group", ids)
			m.add(f)
		}
	}

	for i := range m.view.Findings {
		m.view.Findings[i].Text = NameGroups(m.view.Findings[i].Text, nameOf)
	}
	all := m.view.Findings
	slices.SortStableFunc(all, func(a, b protocol.Finding) int {
		return slices.Index(levels, a.Level) - slices.Index(levels, b.Level)
	})
	m.view.Findings, m.view.Verdict = all[:min(len(all), protocol.MaxFindings)], Verdict(all)
}

// Verdict returns the overall health that the worst of the findings calls for.
func Verdict(found []protocol.Finding) string {
	verdict := protocol.Healthy
	for _, f := range found {
		switch f.Level {
		case protocol.LevelOutage:
			return protocol.Unavailable
		case protocol.LevelFault:
			verdict = protocol.Degraded
		}
	}
	return verdict
}

func (m *merger) addFinding(kind *findings.Kind, text, next string) {
	m.add(emit.Finding(kind, text, next))
}

// has reports whether the view has a finding with the text of f. Nodes of other versions may word
// its next step differently.
func (m *merger) has(f protocol.Finding) bool {
	return slices.ContainsFunc(m.view.Findings, func(old protocol.Finding) bool {
		return old.Text == f.Text
	})
}

// add adds f, unless the view has it.
func (m *merger) add(f protocol.Finding) {
	if !m.has(f) {
		m.view.Findings = append(m.view.Findings, f)
	}
}

const startOrRemove = "start what has stopped; remove a node that is gone for good with `flotilla member remove`"

func (m *merger) checkNodes() {
	var refused *pki.Error
	var down, listed []wire.NodeID
	versions := map[string][]wire.NodeID{}
	for _, n := range m.view.Nodes {
		switch {
		case n.State == "removed":
			continue
		case m.has(Foreign(n.ID)), m.has(Reverted(n.ID)): // it has not stopped
		case !n.Reached && n.State == "listed":
			listed = append(listed, n.ID)
		case !n.Reached:
			down = append(down, n.ID)
		case errors.As(m.failures[n.ID], &refused): // its old connections outlive its certificate
			m.addFinding(findings.CertificateRefused, fmt.Sprintf("new connections to node %d fail: %v", n.ID, refused),
				"check its certificate and its clock; after a renewal, send SIGHUP there")
		case errors.Is(m.failures[n.ID], ErrNoAnswer):
			m.addFinding(findings.NodeSilent, fmt.Sprintf("node %d did not report in time", n.ID),
				"if this lasts, check whether it is paused or overloaded, and that its firewall lets in UDP from any port")
		case m.failures[n.ID] != nil:
			m.addFinding(
				findings.NoReport,
				fmt.Sprintf("node %d is up but gave no report: %v", n.ID, m.failures[n.ID]),
				"ask that node itself, or see its log",
			)
		case m.reports[n.ID] != nil:
			m.checkLinks(m.reports[n.ID])
		}
		if n.Version != "" {
			versions[n.Version] = append(versions[n.Version], n.ID)
		}
	}

	if len(down) > 0 {
		next := startOrRemove
		if 2*m.view.Summary.NodesUp <= m.view.Summary.Nodes {
			next = "start what has stopped; if all nodes run, this one is cut off, so ask another"
		}
		m.addFinding(findings.NodeDown, "no contact with "+Names("node", down), next)
	}
	if len(listed) > 0 {
		m.addFinding(
			findings.NodeListed,
			"added, but not started yet: "+Names("node", listed),
			"start it with --join, or remove it with `flotilla member remove`",
		)
	}

	if len(versions) > 1 {
		var parts []string
		for _, v := range slices.Sorted(maps.Keys(versions)) {
			parts = append(parts, v+" on "+Names("node", versions[v]))
		}
		m.addFinding(
			findings.Versions,
			"versions differ: "+strings.Join(parts, "; "),
			"finish the upgrade, one node at a time",
		)
	}
}

// LinkOf returns the two nodes of a finding link_down, and reports whether f is one.
func LinkOf(f protocol.Finding) (a, b wire.NodeID, ok bool) {
	if f.Code != findings.LinkDown.Code || f.From != wire.NoNode {
		return f.From, f.To, f.Code == findings.LinkDown.Code
	}
	// version 0.2 has them only in these words
	_, err := fmt.Sscanf(f.Text, "no connection between nodes %d and %d", &a, &b)
	return a, b, err == nil
}

// checkLinks finds the nodes that are up, but out of reach for the author of r.
func (m *merger) checkLinks(r *protocol.Status) {
	for _, n := range r.Nodes {
		if n.State == "down" && m.up[n.ID] {
			a, b := min(r.Node, n.ID), max(r.Node, n.ID)
			f := emit.Finding(
				findings.LinkDown,
				fmt.Sprintf("no connection between nodes %d and %d", a, b),
				"check the network between them",
			)
			f.From, f.To = a, b
			m.add(f)
		}
	}
}

// checkReplicas adds one finding for each node and replica state, with the first reason given. An
// unhealthy voter is always a fault.
func (m *merger) checkReplicas() {
	type key struct {
		node  wire.NodeID
		state string
	}
	var order []key
	votes := map[key]bool{}
	groups := map[key][]wire.GroupID{}
	reasons := map[key]string{}
	for _, g := range m.view.Groups {
		for _, r := range g.Replicas {
			k := (key{r.Node, r.State})
			if replicaFindings[r.State].kind != nil && !m.reportedLeftClosed(r) && !isCatchingUp(&g, r) {
				if groups[k] == nil {
					order = append(order, k)
				}
				groups[k], reasons[k] = append(groups[k], g.ID), cmp.Or(reasons[k], r.Reason)
				votes[k] = votes[k] || slices.Contains(g.Voters, r.Node)
			}
		}
	}

	for _, k := range order {
		f := replicaFindings[k.state]
		text := fmt.Sprintf("node %d is %s in %s", k.node, f.text, Names("group", groups[k]))
		if reasons[k] != "" {
			text += ": " + reasons[k]
		}
		if reasons[k] == protocol.ReasonBorrowing {
			f.next = "wait for the repair, and keep the other nodes running"
		}
		m.addFinding(f.kind.FaultIf(votes[k]), text, f.next)
	}
}

// isCatchingUp reports whether r lags because it is new, as after a join or during a drain. It gets
// its vote once it has caught up. If that takes too long, its node and its leader report it
// themselves.
func isCatchingUp(g *protocol.GroupStatus, r protocol.ReplicaStatus) bool {
	return r.State == protocol.ReplicaLagging &&
		!slices.Contains(g.Voters, r.Node) &&
		slices.Contains(g.WantedVoters, r.Node)
}

// checkMajorities finds the groups that have too few replicas in service to elect a leader, which
// alone can replace a replica. Waiting repairs such a group only if enough of them are getting the
// state of a peer.
func (m *merger) checkMajorities(nameOf func(wire.GroupID) string) {
	var lost, repairing []wire.GroupID
	var names, replaced []string
	onlyKeyspaces, someDown := true, false
	for _, g := range m.view.Groups {
		out, notFetching := m.votersOutOfService(&g)
		if len(out) <= m.votersLeftClosed(&g) || quorumWithout(&g, out) {
			continue
		}
		if name := nameOf(g.ID); catalog.IsReplaced(name, g.ID) {
			replaced = append(replaced, name)
		} else if quorumWithout(&g, notFetching) {
			repairing = append(repairing, g.ID)
			continue
		}
		lost, names = append(lost, g.ID), append(names, nameOf(g.ID))
		onlyKeyspaces = onlyKeyspaces && g.Kind == catalog.KeyspaceKind
		someDown = someDown ||
			slices.ContainsFunc(g.Replicas, func(r protocol.ReplicaStatus) bool {
				return r.State == protocol.ReplicaDown
			})
	}

	if len(repairing) > 0 {
		m.addFinding(
			findings.MajorityOutOfService,
			"most replicas of "+Names("group", repairing)+" are out of service, and are being repaired",
			"wait for the repair, and keep the other nodes running, because one may have the only intact replica",
		)
	}

	var next string
	switch {
	case len(lost) == 0:
		return
	case len(replaced) == len(lost):
		next = "a restore has replaced it; when you no longer need its files, use `flotilla keyspace delete " +
			replaced[0] + "`"
	case onlyKeyspaces: // the other tenants need not be stopped
		next = withName("fix what their nodes log, and restart them: one intact replica repairs the others; "+
			"if none is intact, run `flotilla keyspace restore NAME`, which needs a backup or a saved file", names)
		if someDown { // a restore would lose writes that the replica there may still have
			next = "first start their nodes that are down; then " + next
		}
	default:
		next = "if this lasts, fix the cause that their nodes log and restart them; if their data is damaged, waiting does not help: " +
			"stop all nodes, and give their data directories to `flotilla cluster restore`"
	}

	m.addFinding(
		findings.MajorityOutOfService,
		"most replicas of "+Names("group", lost)+" are out of service, so no quorum is left",
		next,
	)
}

// votersOutOfService returns the voters of g that are out of service on a node that works.
// notFetching are those of them that are not getting the state of a peer.
func (m *merger) votersOutOfService(g *protocol.GroupStatus) (out, notFetching []wire.NodeID) {
	for _, r := range g.Replicas {
		if r.State == protocol.ReplicaOutOfService &&
			slices.Contains(g.Voters, r.Node) &&
			!hasFailed(m.reports[r.Node]) {
			out = append(out, r.Node)
			if r.Reason != protocol.ReasonBorrowing {
				notFetching = append(notFetching, r.Node)
			}
		}
	}
	return out, notFetching
}

// maxNames and maxNameBytes bound the ids that Names spells out, so that a finding fits
// protocol.MaxTextBytes.
const (
	maxNames     = 16
	maxNameBytes = 384
)

// Names lists ids for people: "group 1", or "groups 1, 2".
func Names[ID ~uint64 | ~string](noun string, ids []ID) string {
	var names []string
	bytesLeft := maxNameBytes
	for _, id := range slices.Sorted(slices.Values(ids))[:min(len(ids), maxNames)] {
		name := fmt.Sprint(id)
		bytesLeft -= len(name)
		if bytesLeft < 0 {
			break
		}
		names = append(names, name)
	}

	list := strings.Join(names, ", ")
	if more := len(ids) - len(names); more > 0 {
		list += fmt.Sprintf(" and %d more", more)
	}
	if len(ids) == 1 {
		return noun + " " + list
	}
	return noun + "s " + list
}
