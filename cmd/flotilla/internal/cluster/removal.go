package cluster

import (
	"context"
	"fmt"
	"slices"

	"flotilla/client"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/status/survey"
	"flotilla/internal/util/phrase"
	"flotilla/raft/wire"
)

// warnForcedRemoval prints the consequences of removing node id by force, that is, without first
// moving its replicas to other nodes.
func warnForcedRemoval(c connect.Connection, sh *shell.Shell, id wire.NodeID) error {
	ctx, cancel := c.OperationContext()
	defer cancel()
	st, err := c.Survey(ctx)
	if err != nil {
		return err
	}
	for _, line := range forcedRemovalLosses(st, id) {
		fmt.Fprintln(sh.Err, line)
	}
	// A survey gathers the reports of all nodes, and has a verdict on the cluster's health. Without
	// a verdict, st is only the answering node's own status.
	if st.Verdict == "" {
		fmt.Fprintf(sh.Err, "node %d gave no report on the replicas of others: if some are out of service, more groups may lose their quorum\n",
			st.Node)
	}
	return nil
}

// forcedRemovalLosses returns a line for each group with a replica on node id, which says what the
// group loses if the node is removed by force. A last line names a detour that it carries.
func forcedRemovalLosses(st client.Status, id wire.NodeID) (lines []string) {
	// left has the nodes that would still run, and left.Count counts a group's voters among them.
	// HasQuorum says that those voters are a majority. SureOfQuorum says that they are a majority
	// even if only the voters count that are known to be healthy.
	left, nameOf := survey.RunningIn(&st), st.Names()
	delete(left, id)
	for _, g := range st.Groups {
		if !hasReplicaOn(g, id) {
			continue
		}
		label := shell.GroupLabel(g.ID, nameOf(g.ID))
		votes := slices.Contains(g.Voters, id)
		switch tally := left.Count(&g); {
		case votes && !tally.HasQuorum():
			lines = append(lines, fmt.Sprintf(
				"group %s loses its quorum permanently, and what only node %d had is lost",
				label,
				id,
			))
		case votes && !tally.SureOfQuorum():
			lines = append(lines, fmt.Sprintf(
				"group %s loses its replica on node %d at once, and may lose its quorum: a voter that it then needs is not known to be healthy",
				label,
				id,
			))
		default:
			lines = append(lines, fmt.Sprintf(
				"group %s loses its replica on node %d at once, without another in its place",
				label,
				id,
			))
		}
	}
	if f, found := survey.DetourThrough(&st, []wire.NodeID{id}); found {
		lines = append(lines, fmt.Sprintf(
			"nodes %d and %d lose their detour through node %d, "+
				"and each may then fail requests for the keyspaces that the other leads",
			f.From, f.To, id,
		))
	}
	return lines
}

// checkDrain fails if draining a node would leave groups short of replicas. The node that gets the
// drain decides that again. This check comes before the question.
func checkDrain(ctx context.Context, c connect.Connection, id wire.NodeID) error {
	st, err := c.Status(ctx)
	if err != nil {
		return err
	}
	return refuseShortage(st, id)
}

// refuseShortage fails if a data group on node id wants more voters than the number of other nodes
// that are up. For example, a group that wants 3 voters needs 3 other nodes.
func refuseShortage(st client.Status, id wire.NodeID) error {
	others, up := 0, 0
	for _, n := range st.Nodes {
		active := takesReplicas(n)
		switch {
		case n.ID == id && !active:
			return nil // The drain changes nothing, or the cluster itself refuses it.
		case n.ID != id && active:
			others++
			if n.State == "up" {
				up++
			}
		}
	}

	// short counts the groups that would lack voters, and wanted is the most voters that any of
	// them wants.
	short, wanted := 0, 0
	for _, g := range st.Groups {
		if g.ID != wire.MetadataGroup && slices.Contains(g.WantedVoters, id) && len(g.WantedVoters) > up {
			short++
			wanted = max(wanted, len(g.WantedVoters))
		}
	}
	// If there is no other node for replicas, let the cluster refuse the drain. The error below
	// would suggest --force, which does not help then.
	if short == 0 || others == 0 {
		return nil
	}

	return exit.Named(
		exit.Refused,
		"unsafe",
		fmt.Errorf("draining node %d would leave %d of the groups with %d of %d replicas: nothing was changed",
			id, short, up, wanted),
		"let another node join or return first, or accept it with --force; a restart needs no drain",
	)
}

// departureCosts describes the fault tolerance that is lost if node id gives up its replicas and
// the other nodes cannot replace them. It returns one sentence for each loss.
func departureCosts(st *client.Status, id wire.NodeID) []string {
	var leaving *client.NodeStatus
	others := 0
	otherZones := map[string]bool{}
	for i, n := range st.Nodes {
		if !takesReplicas(n) {
			continue
		}
		if n.ID == id {
			leaving = &st.Nodes[i]
		} else {
			others++
			otherZones[n.Zone] = true
		}
	}
	// Report nothing if node id already takes no replicas. Also report nothing if it is the last
	// node that takes replicas, because the cluster will then refuse to let it go.
	if leaving == nil || others == 0 {
		return nil
	}

	// Group 0 has a replica on every node, so it shrinks whenever a node leaves. Leave it out
	// unless it will survive fewer failures than before.
	groups := slices.DeleteFunc(slices.Clone(st.Groups), func(g client.GroupStatus) bool {
		return g.ID == wire.MetadataGroup && failuresSurvived(others) >= failuresSurvived(len(g.WantedVoters))
	})
	costs := connect.ShrinkCosts(st, groups, others)
	if leavesTooFewZones(leaving.Zone, otherZones) {
		costs = append(costs, fmt.Sprintf(
			"node %d is the last of zone %s: with %s left, the loss of a zone stops groups",
			id, leaving.Zone, phrase.Plural(len(otherZones), "zone")))
	}
	return costs
}

// takesReplicas reports whether n may be given replicas. A node that is draining, leaving or
// removed may not.
func takesReplicas(n client.NodeStatus) bool { return n.State == "up" || n.State == "down" }

// failuresSurvived returns how many of its voters a group can lose: 1 of 3 or 4, and 2 of 5.
func failuresSurvived(voters int) int { return (voters - 1) / 2 }

// leavesTooFewZones reports whether a departing node is the last of its zone, and the other nodes
// are in fewer than the three zones that it takes to survive the loss of one.
func leavesTooFewZones(zone string, otherZones map[string]bool) bool {
	someNodeHasNoZone := zone == "" || otherZones[""]
	if someNodeHasNoZone {
		return false
	}
	return !otherZones[zone] && len(otherZones) < 3
}
