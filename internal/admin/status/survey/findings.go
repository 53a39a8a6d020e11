package survey

import (
	"cmp"
	"errors"
	"maps"
	"slices"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/format/stage"
	"flotilla/internal/util/phrase"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// ErrNoAnswer says that a node did not send its report in time. The status counts that as a fault.
// A node that refuses to report does not count as a fault, because a node need not serve clients.
var ErrNoAnswer = errors.New("no answer in time")

// NodeFailed is the code of the finding by which a node says that its Raft loop or its log has
// stopped. None of its replicas can vote then.
const NodeFailed = findings.NodeFailedCode

// Foreign returns the finding for a member at whose address a node of another cluster answers.
func Foreign(id wire.NodeID) protocol.Finding {
	return emit.About(id, findings.NodeForeign,
		phrase.Of("node %d runs, but belongs to another cluster", id),
		phrase.Next("rejoin", "after a restore, stop every node of the old cluster, and start one that was restored alone with --join and "+
			"--start-empty ID:LABEL, which sets its data aside; at a first start, give all nodes the same list and CA, and that flag; "+
			"if a node has lost its disk since the CA was rotated, replace its --initial-cluster by --join"))
}

// Reverted returns the finding for a member that has stopped taking part because its data directory
// was replaced by an older copy. It cannot rejoin by itself if all members that this copy knows
// have been replaced since, which its peers cannot tell.
func Reverted(id wire.NodeID) protocol.Finding {
	return emit.About(id, findings.NodeReverted,
		phrase.Of("node %d runs, but its data directory is an older copy", id),
		phrase.Next("wait", "keep all nodes running: it rejoins by itself once every group has a quorum without it; "+
			"if it stays out even then, start it with --join and --start-empty ID:LABEL"))
}

// groupFindings describes the finding for each unhealthy state of a group. The format's argument is
// the list of groups in that state.
var groupFindings = []struct {
	state  string
	kind   *findings.Kind
	format string
	next   phrase.Step
}{
	// The next step for this state comes from leaderlessAdvice.
	{protocol.GroupLeaderless, findings.GroupLeaderless, "no leader in %s", phrase.Step{}},
	{protocol.GroupStuck, findings.GroupStuck, "no progress in %s", phrase.Next("see_log", "see the leader's log, and check its disk")},
	{protocol.GroupElecting, findings.GroupElecting, "an election is under way in %s", phrase.Next("wait", "ask again in a few seconds")},
	{protocol.GroupShort, findings.GroupShort, "too few working replicas in %s", phrase.Next("wait", "stop no further node until this has passed")},
	{protocol.GroupUnknown, findings.GroupUnknown, "no report from any replica of %s", phrase.Next("ask_replica", "ask a node that has a replica")},
}

var seeNodeLog = phrase.Next("see_log", "see the node's log")

// replicaFindings describes the finding for each unhealthy state of a replica. The format's
// arguments are the node, and the list of groups whose replicas there are in that state.
var replicaFindings = map[string]struct {
	kind   *findings.Kind
	format string
	next   phrase.Step
}{
	protocol.ReplicaOutOfService: {findings.ReplicaOutOfService, "node %d is out of service in %s", seeNodeLog},
	protocol.ReplicaStuck:        {findings.ReplicaStuck, "node %d is stuck in %s", seeNodeLog},
	protocol.ReplicaLagging:      {findings.ReplicaLagging, "node %d is far behind in %s", findings.CheckLaggingNode},
}

// levels has the levels of findings, the worst first.
var levels = []string{protocol.LevelOutage, protocol.LevelFault, protocol.LevelWarning}

// evaluate gives the view its findings and its verdict. Each node has sent a report of its own
// status, and m.view is those reports merged into the status of the cluster. A finding has a kind,
// a level (outage, fault or warning), a text, and advice on the next step. Package phrase builds
// the last two, and the first argument of phrase.Next is a stable code for the advice. The verdict
// is the overall health.
//
// evaluate takes the findings that the nodes have reported themselves, and adds those that only the
// merged view shows. It sorts them by level. Within a level they stay in the order of the checks,
// which puts causes before their effects.
func (m *merger) evaluate() {
	for _, id := range m.reporters {
		for _, f := range m.reports[id].Findings {
			m.add(f)
		}
	}

	nameOf := m.view.Names()
	m.dropEndedWaits()
	m.correctRebuilding(nameOf)
	m.checkEtcdPorts()
	m.checkNodes()
	m.checkPaths()
	m.checkCutOff(nameOf)
	m.checkReplicas(nameOf)
	m.adviseRecovery()
	m.checkCatalog()
	m.checkRemovals(nameOf)
	m.checkMajorities(nameOf)
	m.checkKeyspaces()
	m.checkGroups(nameOf)
	m.adviseWaiting()
	m.adviseFirstStart()
	m.adviseMendingPaths()
	m.adviseOutsider()

	// Some texts, and the errors that they quote, name groups only by id. Put in the
	// keyspaces' names.
	for i := range m.view.Findings {
		f := &m.view.Findings[i]
		f.Text = NameGroups(f.Text, nameOf)
		f.Facts.Short = NameGroups(f.Facts.Short, nameOf)
		f.Facts.Detail = NameGroups(f.Facts.Detail, nameOf)
	}

	all := m.view.Findings
	slices.SortStableFunc(all, func(a, b protocol.Finding) int {
		return slices.Index(levels, a.Level) - slices.Index(levels, b.Level)
	})
	m.view.Verdict = Verdict(all)
	m.view.Findings = shorten(all)
}

// shorten cuts a list of findings to protocol.MaxFindings. From the end, it first drops those whose
// code is listed earlier too, so that many findings of one kind hide no other kind.
func shorten(all []protocol.Finding) []protocol.Finding {
	remaining := map[string]int{}
	for _, f := range all {
		remaining[f.Code]++
	}
	for i := len(all) - 1; i >= 0 && len(all) > protocol.MaxFindings; i-- {
		if code := all[i].Code; remaining[code] > 1 {
			remaining[code]--
			all = slices.Delete(all, i, i+1)
		}
	}
	return all[:min(len(all), protocol.MaxFindings)]
}

// checkEtcdPorts drops the finding that no node serves etcd's API, unless every reporter has made
// it. Each knows only the peers that it reaches. A node of a program that embeds flotilla never
// makes it, and may have a port.
func (m *merger) checkEtcdPorts() {
	saysNoPort := func(f protocol.Finding) bool { return f.Code == findings.NoEtcdPort.Code }
	mayKnowAPort := func(id wire.NodeID) bool { return !slices.ContainsFunc(m.reports[id].Findings, saysNoPort) }
	if slices.ContainsFunc(m.reporters, mayKnowAPort) {
		m.view.Findings = slices.DeleteFunc(m.view.Findings, saysNoPort)
	}
}

// checkGroups adds one finding for each state of groups that needs attention.
func (m *merger) checkGroups(nameOf func(wire.GroupID) string) {
	byState := map[string][]wire.GroupID{}
	for _, g := range m.view.Groups {
		// g.Short is the number of voters that the group lacks. Skip the group if it lacks only
		// replicas that the operator has told their nodes not to open (--leave-closed), because
		// those have a finding of their own.
		if g.State != protocol.GroupShort || g.Short > m.votersLeftClosed(&g) {
			byState[g.State] = append(byState[g.State], g.ID)
		}
	}

	for _, f := range groupFindings {
		ids := byState[f.state]
		if len(ids) == 0 {
			continue
		}
		if f.state == protocol.GroupLeaderless {
			f.next = m.leaderlessAdvice()
		}
		m.addFinding(f.kind, phrase.Of(f.format, phrase.Groups(ids, nameOf)), f.next)
	}
}

// Verdict returns the overall health, which the worst of the findings decides.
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

func (m *merger) addFinding(kind *findings.Kind, text phrase.Phrase, next phrase.Step) {
	m.add(emit.Finding(kind, text, next))
}

// add adds f, unless another node has reported the same.
func (m *merger) add(f protocol.Finding) {
	if !slices.ContainsFunc(m.view.Findings, func(old protocol.Finding) bool { return emit.Same(old, f) }) {
		m.view.Findings = append(m.view.Findings, f)
	}
}

// hasFinding reports whether the view has a finding of this kind about a node.
func (m *merger) hasFinding(kind *findings.Kind, node wire.NodeID) bool {
	return slices.ContainsFunc(m.view.Findings, func(f protocol.Finding) bool {
		return f.Code == kind.Code && emit.Subject(f) == node
	})
}

var startOrRemove = phrase.Next("start_or_remove",
	"start what has stopped; remove a node that is gone for good with `flotilla member remove`")

// checkNodes adds findings for nodes that are down or gave no report, for pairs of nodes that have
// no connection, and for versions that differ. m.reports has each node's report, and m.failures has
// the error for each node whose report could not be fetched.
func (m *merger) checkNodes() {
	var down, neverStarted []wire.NodeID
	versions := map[string][]wire.NodeID{}
	for _, n := range m.view.Nodes {
		switch {
		case n.State == "removed":
			continue
		case m.hasFinding(findings.NodeForeign, n.ID), m.hasFinding(findings.NodeReverted, n.ID):
			// The node is out of reach, but it has not stopped, and a finding already says why.
		case m.hasFinding(findings.DiskAwaited, n.ID):
			// Likewise: it asks to be admitted.
		case !n.Reached && m.hasBrokenPath(n.ID):
			// Likewise: its packets arrive, so it runs.
		case !n.Reached && n.State == "listed":
			// A listed node was added to the cluster, but has never started.
			neverStarted = append(neverStarted, n.ID)
		case !n.Reached:
			down = append(down, n.ID)
		default:
			m.checkReachedNode(n.ID)
		}
		if n.Version != "" {
			versions[n.Version] = append(versions[n.Version], n.ID)
		}
	}

	if len(down) > 0 {
		next := startOrRemove
		// If no majority of the nodes is in reach, it may be this node that is cut off.
		if 2*m.view.Summary.NodesUp <= m.view.Summary.Nodes {
			next = phrase.Next("start_or_ask_another",
				"start what has stopped; if all nodes run, this one is cut off, so ask another")
		}
		m.addFinding(findings.NodeDown, phrase.Of("no contact with %s", phrase.Nodes(down)), next)
	}
	if len(neverStarted) > 0 {
		m.addFinding(
			findings.NodeListed,
			phrase.Of("added, but not started yet: %s", phrase.Nodes(neverStarted)),
			phrase.Next("start_or_remove", "start it with --join, or remove it with `flotilla member remove`"),
		)
	}

	m.checkVersions(versions)
}

// checkReachedNode adds a finding if a node that is in reach has given no report. Otherwise it
// checks the connections that the report lists.
func (m *merger) checkReachedNode(id wire.NodeID) {
	var refused *pki.Error
	switch {
	case errors.As(m.failures[id], &refused):
		// The node is still connected, but new connections to it fail on a certificate.
		m.add(emit.About(id, findings.CertificateRefused,
			phrase.Of("new connections to node %d fail: %v", id, refused),
			phrase.Next("check_certificate", "check its certificate and its clock; after a renewal, send SIGHUP there")))
	case errors.Is(m.failures[id], ErrNoAnswer):
		m.add(emit.About(id, findings.NodeSilent,
			phrase.Of("node %d did not report in time", id),
			phrase.Next("check_node", "if this lasts, check whether it is paused or overloaded, and that its firewall lets in UDP from any port")))
	case m.failures[id] != nil:
		m.add(emit.About(id, findings.NoReport,
			phrase.Of("node %d is up but gave no report: %v", id, m.failures[id]),
			phrase.Next("ask_node", "ask that node itself, or see its log")))
	case m.reports[id] != nil:
		m.checkReached(m.reports[id])
	}
}

// checkVersions adds a finding if the nodes run more than one version. versions has the nodes of
// each version.
func (m *merger) checkVersions(versions map[string][]wire.NodeID) {
	if len(versions) > 1 {
		var parts []phrase.Phrase
		for _, v := range slices.Sorted(maps.Keys(versions)) {
			parts = append(parts, phrase.Of("%s on %s", v, phrase.Nodes(versions[v])))
		}
		m.addFinding(
			findings.Versions,
			phrase.Of("versions differ: %s", phrase.Join(parts, "; ")),
			phrase.Next("finish_upgrade", "finish the upgrade, one node at a time"),
		)
	}
}

// LinkOf reports whether f is a finding link_down, which says that two nodes have no connection to
// each other. If so, it also returns those nodes.
func LinkOf(f protocol.Finding) (a, b wire.NodeID, ok bool) {
	return f.From, f.To, f.Code == findings.LinkDown.Code
}

// checkReached adds a finding for each node that is up, but that the node which sent the report r
// cannot reach.
func (m *merger) checkReached(r *protocol.Status) {
	for _, n := range r.Nodes {
		if n.State == "down" && m.up[n.ID] {
			a, b := min(r.Node, n.ID), max(r.Node, n.ID)
			f := emit.Finding(
				findings.LinkDown,
				phrase.Of("no connection between nodes %d and %d", a, b),
				checkNetwork,
			)
			f.From, f.To = a, b
			m.add(f)
		}
	}
}

// checkReplicas adds one finding for each combination of a node and an unhealthy state of its
// replicas. The finding quotes the first reason that one of those replicas has given. checkReplicas
// skips replicas that the operator has told their node not to open (--leave-closed), and new ones
// that are catching up. The finding has the level fault if the node votes in any of the groups.
func (m *merger) checkReplicas(nameOf func(wire.GroupID) string) {
	type key struct {
		node  wire.NodeID
		state string
	}
	// For each node and state, collect the groups, the first reason, and whether the node votes in
	// any of them. order has the keys as they first appeared.
	var order []key
	votes := map[key]bool{}
	groups := map[key][]wire.GroupID{}
	reasons := map[key]string{}
	for _, g := range m.view.Groups {
		for _, r := range g.Replicas {
			k := key{node: r.Node, state: r.State}
			if replicaFindings[r.State].kind != nil && !m.reportedLeftClosed(r) && !isCatchingUp(&g, r) {
				if groups[k] == nil {
					order = append(order, k)
				}
				groups[k] = append(groups[k], g.ID)
				reasons[k] = cmp.Or(reasons[k], r.Reason)
				votes[k] = votes[k] || slices.Contains(g.Voters, r.Node)
			}
		}
	}

	for _, k := range order {
		f := replicaFindings[k.state]
		text := phrase.Of(f.format, k.node, phrase.Groups(groups[k], nameOf))
		if reasons[k] != "" {
			text = phrase.Of("%s: %s", text, phrase.Detail(reasons[k]))
		}
		// The replica is being repaired: it is fetching the state of a peer.
		if reasons[k] == protocol.ReasonBorrowing {
			f.next = phrase.Next("wait", "wait for the repair, and keep the other nodes running")
		}
		m.add(emit.About(k.node, f.kind.FaultIf(votes[k]), text, f.next))
	}
}

// isCatchingUp reports whether r lags because it is new, as after a join or during a drain. Such a
// replica becomes a voter once it has caught up. If that takes too long, its node and its group's
// leader report a finding of their own.
func isCatchingUp(g *protocol.GroupStatus, r protocol.ReplicaStatus) bool {
	return r.State == protocol.ReplicaLagging &&
		!slices.Contains(g.Voters, r.Node) &&
		slices.Contains(g.WantedVoters, r.Node)
}

// checkMajorities adds findings for the groups that have too few replicas in service to elect a
// leader. Only a leader can replace a replica. So such a group recovers without help only if enough
// of its replicas are already repairing themselves, by fetching the state of a peer.
func (m *merger) checkMajorities(nameOf func(wire.GroupID) string) {
	var repairing []wire.GroupID
	var lost, outdated lostGroups
	for _, g := range m.view.Groups {
		out, notFetching := m.votersOutOfService(&g)
		// Skip the group if the operator has closed all of these replicas on purpose, or if the
		// others are a quorum.
		if len(out) <= m.votersLeftClosed(&g) || quorumWithout(&g, out) {
			continue
		}
		name := nameOf(g.ID)
		at := m.stageOf(g.ID, name)
		// A removed node cannot be started, so its replica changes no advice.
		isRemoved := func(r protocol.ReplicaStatus) bool { return slices.Contains(removedNodes(m.view), r.Node) }
		g.Replicas = slices.DeleteFunc(slices.Clone(g.Replicas), isRemoved)
		// A group will repair itself if it has a quorum once the replicas that are fetching a
		// peer's state are back. A keyspace that a restore has replaced counts as lost in any case.
		switch {
		case !at.HasLostName() && quorumWithout(&g, notFetching):
			repairing = append(repairing, g.ID)
		case !at.HasLostName() && g.Kind == catalog.KeyspaceKind && hasOnlyOutdatedStates(&g):
			outdated.add(&g, name, at)
		default:
			lost.add(&g, name, at)
		}
	}

	if len(repairing) > 0 {
		m.addFinding(
			findings.MajorityOutOfService,
			phrase.Of("most replicas of %s are out of service, and are being repaired", phrase.Groups(repairing, nameOf)),
			phrase.Next("wait", "wait for the repair, and keep the other nodes running, because one may have the only intact replica"),
		)
	}
	if len(lost.ids) > 0 {
		m.addFinding(
			findings.MajorityOutOfService,
			phrase.Of("most replicas of %s are out of service, so no quorum is left", phrase.Groups(lost.ids, nameOf)),
			lost.advice(),
		)
	}
	if len(outdated.ids) > 0 {
		m.addFinding(
			findings.MajorityOutOfService,
			phrase.Of("most replicas of %s are out of service, and no intact one is recent enough to repair them",
				phrase.Groups(outdated.ids, nameOf)),
			restoreOutdated.For(outdated.names...),
		)
	}
}

// restoreOutdated is the step for keyspaces of which hasOnlyOutdatedStates holds.
var restoreOutdated = phrase.Next("restore_outdated",
	"neither waiting nor a restart helps: with a backup, run `flotilla keyspace restore {keyspace}`; "+
		"without one, take the intact replica, which lacks the later writes: "+
		"run `flotilla keyspace export {keyspace} left.db --stale`, "+
		"and then `flotilla keyspace restore {keyspace} --from left.db`")

// hasOnlyOutdatedStates reports whether all that is left of g's state is too old to repair its
// other replicas. Every replica must have reported. One that is down, has another fault, or is
// still applying its log may yet turn out to have a recent state.
func hasOnlyOutdatedStates(g *protocol.GroupStatus) bool {
	hasIntact := false
	for _, r := range g.Replicas {
		inService := r.State == protocol.ReplicaOK || r.State == protocol.ReplicaLagging
		if !inService && r.State != protocol.ReplicaEmpty && r.Reason != protocol.ReasonPeersBehind {
			return false
		}
		hasIntact = hasIntact || (inService && r.Lag == 0)
	}
	return hasIntact
}

// lostGroups collects the groups that will not regain a quorum without the operator's help.
type lostGroups struct {
	ids []wire.GroupID
	// names has the keyspace of each group. replaced has those that a restore has replaced.
	names, replaced []string
	// hasOtherKind says that some group is not a keyspace.
	hasOtherKind bool
	// hasNodeDown says that some group has a replica on a node that is down.
	hasNodeDown bool
}

func (l *lostGroups) add(g *protocol.GroupStatus, name string, at stage.Stage) {
	l.ids = append(l.ids, g.ID)
	l.names = append(l.names, name)
	if at.HasLostName() {
		l.replaced = append(l.replaced, name)
	}
	if g.Kind != catalog.KeyspaceKind {
		l.hasOtherKind = true
	}
	if slices.ContainsFunc(g.Replicas, func(r protocol.ReplicaStatus) bool { return r.State == protocol.ReplicaDown }) {
		l.hasNodeDown = true
	}
}

// advice returns the operator's next step. There must be at least one group.
func (l *lostGroups) advice() phrase.Step {
	if len(l.replaced) == len(l.ids) {
		return phrase.Next("repair_replaced",
			"it is set aside, but may have writes that no other keyspace has: start its nodes that are down, "+
				"fix what the others log, and restart them; if no replica is intact, save what is left with "+
				"`flotilla keyspace export {keyspace} {keyspace}.db --stale`, "+
				"or with `flotilla offline save` at a stopped node if none is in service").For(l.replaced[0])
	}
	if l.hasOtherKind {
		return phrase.Next("restore_cluster",
			"if this lasts, fix the cause that their nodes log and restart them; if their data is damaged, waiting does not help: "+
				"stop all nodes, and give their data directories to `flotilla cluster restore`; "+
				"if your program's own files have lost the state, restore a backup")
	}

	// Keyspaces can be restored one by one, without stopping the other tenants.
	const repair = "fix what their nodes log, and restart them; " +
		"if no replica is both intact and recent enough to repair the others, " +
		"run `flotilla keyspace restore {keyspace}`, which needs a backup or a saved file"
	next := phrase.Next("restore_keyspace", repair)
	// A restore would lose writes that a replica on a node that is down may still have.
	if l.hasNodeDown {
		next = phrase.Next("start_then_restore_keyspace", "first start their nodes that are down; then "+repair)
	}
	return next.For(l.names...)
}

// votersOutOfService returns the voters of g whose replica is out of service although their node
// works. notFetching has those of them that are not fetching the state of a peer (ReasonBorrowing).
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
