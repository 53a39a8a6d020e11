package server

import (
	"maps"
	"slices"

	"flotilla/catalog"
	"flotilla/catalog/placement"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/host/bootstrap"
	"flotilla/internal/util/phrase"
	"flotilla/raft/voters"
	"flotilla/raft/wire"
)

// placementFindings returns the warnings about zones, settings that cannot be met, and dead nodes
// whose replicas are not rebuilt elsewhere ("replaced"). reached are the nodes that this node can
// reach, and all others count as down.
//
// Every node computes these findings from its view v of the catalog, and a survey of the cluster
// merges the findings of all nodes. The texts do not say which node has found them. So all nodes
// produce the same text for a problem, and the survey shows it only once.
//
// v.ClusterSettings() are the cluster's settings. A node "takes replicas" if it is eligible for
// them, which a drained or removed node is not.
func placementFindings(v *catalog.View, reached []wire.NodeID) (list []protocol.Finding) {
	warn := func(kind *findings.Kind, text phrase.Phrase, next phrase.Step) {
		list = append(list, emit.Finding(kind, text, next))
	}
	conditions := placement.Conditions{
		Down: placement.Down(v, func(n wire.NodeID) bool { return slices.Contains(reached, n) }),
	}
	list = append(unmetFindings(v, conditions), zoneFindings(v)...)

	if nodes := v.ClusterSettings().Maintenance; len(nodes) > 0 {
		warn(
			findings.Maintenance,
			phrase.Of("in maintenance, and not replaced if down: %s", phrase.Nodes(nodes)),
			phrase.Next("end_maintenance", "when the work is done, run `flotilla cluster set maintenance none`"),
		)
	}

	list = append(list, redundancyFindings(v)...)
	if v.ClusterSettings().ReplaceAfter == catalog.Never {
		warn(findings.ReplacementOff, phrase.Words("the replicas of a dead node are not replaced"),
			phrase.Next("turn_on", "turn that on with `flotilla cluster set replace-after 15m`"))
	}
	// v.ReplaceAfter() is the setting in effect, and 0 means that dead nodes are not replaced
	// automatically. It is 0 if the operator has chosen Never, and by default in a cluster that
	// version 0.2 or older has bootstrapped. Only the operator's choice gets the warning above.
	if v.ReplaceAfter() == 0 {
		return list
	}

	// Automatic replacement is on. It is held back for nodes that are down together (Held), since a
	// shared cause is likely. Warn of those nodes, provided that a majority of group 0 is up
	// (Decides).
	meta, _ := v.FindGroup(wire.MetadataGroup)
	if deferred := conditions.Held(v); len(deferred) > 0 && conditions.Decides(meta.Members.Voters) {
		warn(
			findings.ReplacementHeld,
			phrase.Of("down together with others, and so not replaced: %s", phrase.Nodes(deferred)),
			phrase.Next("start_or_remove", "start them; remove those that are gone for good with `flotilla member remove`"),
		)
	}
	return list
}

// unmetFindings warns of the zones whose loss would cost a group its majority, and of the settings
// that the available nodes cannot meet.
func unmetFindings(v *catalog.View, conditions placement.Conditions) (list []protocol.Finding) {
	warn := func(kind *findings.Kind, text phrase.Phrase, next phrase.Step) {
		list = append(list, emit.Finding(kind, text, next))
	}
	// unmet lists groups by problem. AtRisk has, for each zone, the groups that would lose their
	// majority if that zone failed. Each other field has the groups for which the available nodes
	// cannot meet one setting.
	unmet := conditions.Unmet(v)
	for _, zone := range slices.Sorted(maps.Keys(unmet.AtRisk)) {
		warn(
			findings.ZoneAtRisk,
			phrase.Of("the loss of zone %s would cost the quorum of %s", zone, describeGroups(v, unmet.AtRisk[zone])),
			phrase.Next("add_zones", "replicas move by themselves if that helps; otherwise add nodes in further zones, three zones at least"),
		)
	}

	for _, setting := range []struct {
		groups []wire.GroupID
		format string
		next   phrase.Step
	}{
		{
			unmet.Voters, "too few nodes take replicas for the replication of %s",
			phrase.Next("replication", "let more nodes join, or lower the setting replication"),
		},
		{
			unmet.ReadReplicas, "too few nodes are up and take replicas for the read replicas of %s",
			phrase.Next("read_replicas", "start nodes or let more join, or lower the setting read-replicas"),
		},
		{
			unmet.LeaderZones, "no node is up and takes replicas in the leader zones of %s",
			phrase.Next("leader_zones", "start a node there, or change the setting leader-zones"),
		},
	} {
		if len(setting.groups) > 0 {
			warn(findings.WishUnmet, phrase.Of(setting.format, describeGroups(v, setting.groups)), setting.next)
		}
	}
	return list
}

// redundancyFindings warns of groups that have few voters, because of their replication setting or
// because nodes have left. Such groups do not count as under-replicated, since they have as many
// voters as the setting and the nodes allow.
func redundancyFindings(v *catalog.View) (list []protocol.Finding) {
	// eligible counts the nodes that may hold replicas. nodesEver also counts the others that once
	// had a data directory (a generation).
	var nodesEver, eligible uint64
	for _, n := range v.Topology.Nodes {
		if v.Eligible(n) {
			eligible++
		}
		if v.Eligible(n) || n.Generation != 0 {
			nodesEver++
		}
	}

	// Divide the groups by how many voters they can have: one (single), two (pairs), or more than
	// two but fewer than before nodes left (reduced).
	var single, pairs, reduced []wire.GroupID
	for g := range v.Live() {
		switch possibleVoters := min(v.ReplicationOf(g), eligible); {
		case g.ID == wire.MetadataGroup:
			// Group 0 is left out. Its number of voters follows rules of its own.
		case nodesEver < 2 && (!bootstrap.IsRestored(v) || v.ReplicationOf(g) == 1):
			// A cluster that never had a second node has lost no redundancy, unless it was restored
			// from a backup and its settings ask for more voters.
		case majorityWasRemoved(v, g):
			// A group that has lost its majority has a finding of its own.
		case possibleVoters == 1:
			single = append(single, g.ID)
		case possibleVoters == 2:
			pairs = append(pairs, g.ID)
		case possibleVoters < min(v.ReplicationOf(g), nodesEver):
			reduced = append(reduced, g.ID)
		}
	}

	warn := func(groups []wire.GroupID, risk phrase.Phrase, next phrase.Step) {
		if len(groups) > 0 {
			text := phrase.Of("%s of %s", risk, describeGroups(v, groups))
			list = append(list, emit.Finding(findings.LowRedundancy, text, next))
		}
	}
	three := phrase.Next("three_voters", "run at least three nodes that are not drained, and set replication to 3")
	if slices.ContainsFunc(slices.Concat(single, pairs), func(id wire.GroupID) bool {
		g, _ := v.PeekGroup(id)
		return g.PlainName != "" && g.Settings.Replication != 0
	}) {
		three = phrase.Next("three_voters_named", "run at least three nodes that are not drained, and set replication to 3; "+
			"a named group has its own number, which the program sets in GroupSpec.Replicas")
	}
	warn(single, phrase.Words("with one voter, the loss of one disk would lose the data"), three)
	warn(pairs, phrase.Words("with two voters, the loss of one node would cost the quorum"), three)
	warn(reduced, phrase.Of("%d nodes are left to hold replicas, fewer than the replication", eligible),
		phrase.Next("replication", "let more nodes join, or lower the setting replication"))
	return list
}

// majorityWasRemoved reports whether so many of g's voters were removed from the cluster that the
// rest are no quorum.
func majorityWasRemoved(v *catalog.View, g *catalog.Group) bool {
	factsOf := func(id wire.NodeID) voters.Facts {
		n, _ := v.Topology.Find(id)
		return voters.Facts{Removed: n.State == catalog.NodeRemoved}
	}
	return len(g.Members.Voters) > 0 && !voters.CountMembers(&g.Members, factsOf).HasQuorum()
}

// flappingFindings warns of the given nodes, which keep restarting or losing their connections
// (flotilla.Health.Flapping).
func flappingFindings(nodes []wire.NodeID) (list []protocol.Finding) {
	for _, id := range nodes {
		list = append(list, emit.OnNode(id, findings.NodeFlapping,
			phrase.Of("node %d keeps restarting or losing its connections, and gets no leaderships until it stays up",
				id),
			phrase.Next("see_log", "see its log, its memory limit and its network")))
	}
	return list
}

// describeGroups describes the groups with the given ids for the text of a finding. If there are
// keyspaces among them, it gives their names, and only the number of the other groups.
func describeGroups(v *catalog.View, ids []wire.GroupID) phrase.Phrase {
	var names []string
	for _, id := range ids {
		if g, _ := v.FindGroup(id); g.Name != "" {
			names = append(names, g.Name)
		}
	}
	if len(names) == 0 {
		return phrase.Groups(ids, keyspaceNamesIn(v))
	}
	switch others := len(ids) - len(names); {
	case others == 1:
		return phrase.Of("%s, and of %d other group", phrase.Keyspaces(names), others)
	case others > 1:
		return phrase.Of("%s, and of %d other groups", phrase.Keyspaces(names), others)
	}
	return phrase.Keyspaces(names)
}
