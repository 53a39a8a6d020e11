package cluster

import (
	"context"
	"fmt"
	"slices"

	"flotilla/client"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/cluster/voters/reported"
	"flotilla/internal/util/phrase"
	"flotilla/raft/wire"
)

// warnForcedRemoval prints the consequences of a forced removal.
func warnForcedRemoval(ctx context.Context, c connect.Connection, sh *shell.Shell, id wire.NodeID) error {
	st, err := c.Survey(ctx)
	if err != nil {
		return err
	}
	for _, line := range forcedRemovalLosses(st, id) {
		fmt.Fprintln(sh.Err, line)
	}
	if st.Verdict == "" {
		fmt.Fprintf(sh.Err, "node %d gave no report on the replicas of others: if some are out of service, more groups may lose their quorum\n",
			st.Node)
	}
	return nil
}

// forcedRemovalLosses returns a line for each group that has a replica on node id, which says what
// a forced removal of that node costs it.
func forcedRemovalLosses(st client.Status, id wire.NodeID) (lines []string) {
	left, nameOf := reported.RunningIn(&st), st.Names()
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
	return lines
}

// checkDrain fails if draining a node would leave groups short of replicas.
func checkDrain(ctx context.Context, c connect.Connection, id wire.NodeID) error {
	st, err := c.Status(ctx)
	if err != nil {
		return err
	}
	return refuseShortage(st, id)
}

// refuseShortage fails if a data group on node id wants more voters than other nodes are up.
func refuseShortage(st client.Status, id wire.NodeID) error {
	others, up := 0, 0
	for _, n := range st.Nodes {
		active := n.State == "up" || n.State == "down"
		switch {
		case n.ID == id && !active:
			return nil // the drain changes nothing, or the cluster refuses it
		case n.ID != id && active:
			others++
			if n.State == "up" {
				up++
			}
		}
	}

	short, wanted := 0, 0
	for _, g := range st.Groups {
		if g.ID != wire.MetadataGroup && slices.Contains(g.WantedVoters, id) && len(g.WantedVoters) > up {
			short = short + 1
			wanted = max(wanted, len(g.WantedVoters))
		}
	}
	if short == 0 || others == 0 { // without others the cluster refuses, and force would not help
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

// departureCosts describes what is lost if node id gives up its replicas, and the others cannot
// make up for it.
func departureCosts(st *client.Status, id wire.NodeID) []string {
	var leaving *client.NodeStatus
	others, zones := 0, map[string]bool{}
	for i, n := range st.Nodes {
		switch {
		case n.State != "up" && n.State != "down":
		case n.ID == id:
			leaving = &st.Nodes[i]
		default:
			others, zones[n.Zone] = others+1, true
		}
	}
	if leaving == nil || others == 0 { // it takes no replicas as it is, or the cluster refuses
		return nil
	}

	costs := connect.ShrinkCosts(st, slices.DeleteFunc(slices.Clone(st.Groups), func(g client.GroupStatus) bool {
		// every node keeps a replica of it
		return g.ID == wire.MetadataGroup && (others-1)/2 >= (len(g.WantedVoters)-1)/2
	}), others)
	if leaving.Zone != "" && !zones[leaving.Zone] && !zones[""] && len(zones) < 3 {
		costs = append(costs, fmt.Sprintf(
			"node %d is the last of zone %s: with %s left, the loss of a zone stops groups",
			id,
			leaving.Zone,
			phrase.Plural(len(zones), "zone"),
		))
	}
	return costs
}
