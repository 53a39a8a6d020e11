package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"flotilla/client"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/survey"
	"flotilla/raft/wire"
)

// canStopResult is the JSON form of member can-stop. Groups lists the groups that would lose their
// quorum, and Keyspaces has the names of those that are keyspaces.
type canStopResult struct {
	Nodes     []wire.NodeID  `json:"nodes"`
	CanStop   bool           `json:"can_stop"`
	Groups    []wire.GroupID `json:"groups"`
	Keyspaces []string       `json:"keyspaces"`
}

// memberCanStop runs "flotilla member can-stop", which tells whether some nodes can be stopped
// without any group losing its quorum. The nodes are given by id or by zone. The command changes
// nothing. It fetches the cluster's status, takes those nodes out of the running ones
// (remainingNodes), and counts the voters that each group has left (checkStop).
func memberCanStop(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	zones, ids := s.Items(s.Find("zone")), []wire.NodeID{}
	if slices.ContainsFunc(s.Args, func(arg string) bool { return len(cmdline.SplitList(arg)) == 0 }) {
		s.Refuse("an argument is blank: want the id of a node")
	}

	// Accept "1,2", which is how other commands print ids.
	s.Args = cmdline.SplitList(strings.Join(s.Args, ","))
	for i := range s.Args {
		ids = append(ids, shell.ReadNodeID(s, i))
	}

	// The setting zone can also come from FLOTILLA_ZONE, which a node's container sets for
	// "flotilla serve". So if ids are given, ignore a zone that is not on the command line.
	if len(ids) > 0 && s.Find("zone").Origin != cmdline.FromFlag {
		zones = nil
	}
	if len(ids) == 0 && len(zones) == 0 {
		s.Refuse("name the nodes, or --zone")
	}

	action := statusAction(sh, func(c connect.Connection, st client.Status) error {
		ids, err := nodesToStop(st, ids, zones...)
		if err != nil {
			return err
		}

		result := checkStop(st, ids)
		hint := "stop fewer nodes, or wait until 'flotilla status' shows the others up and caught up; " +
			"if it reports a fault, do what it advises, because waiting may not help"
		// A zone can stop only if that is also safe with the nodes that may be in it.
		unclear := maybeInZones(st, ids, zones)
		if result.CanStop && len(unclear) > 0 {
			withUnclear := checkStop(st, slices.Sorted(slices.Values(slices.Concat(ids, unclear))))
			if !withUnclear.CanStop {
				result = withUnclear
				hint = fmt.Sprintf("the zone of %s is missing, or differs only in case, and may be the same: "+
					"correct --zone there, or name the nodes by their ids", survey.Names("node", unclear))
			}
		}
		refusal := fmt.Errorf("without %s there is no quorum in %s", survey.Names("node", result.Nodes), result.affectedNames(st))
		if detour, isNeeded := survey.DetourThrough(&st, ids, unclear...); isNeeded {
			result.CanStop, refusal = false, errors.New(detour.Text)
			hint = "repair that path first, or stop one of its two ends instead"
		}
		if result.CanStop {
			message := fmt.Sprintf("no group loses its quorum without %s", survey.Names("node", ids))
			return sh.Show(c.Mode, message, result)
		}
		if c.Mode == "json" {
			// The exit code carries the answer even if printing fails.
			_ = shell.PrintJSON(sh.Out, result)
		}

		return exit.Named(exit.Refused, "unsafe", refusal, hint)
	})
	return action(ctx, s)
}

// nodesToStop returns ids and the nodes of zones, sorted. An id or zone that matches no node is an
// error, because a typing mistake must not look safe.
func nodesToStop(st client.Status, ids []wire.NodeID, zones ...string) ([]wire.NodeID, error) {
	const next = "list the nodes: flotilla member list"
	// The check needs a status that covers the replicas of all nodes. Only such a status has a
	// Verdict.
	if st.Verdict == "" {
		return nil, exit.New(
			exit.Precondition,
			fmt.Errorf("node %d has not reported on the replicas of others in time", st.Node),
			"try again, or ask another node",
		)
	}

	for _, id := range ids {
		at := slices.IndexFunc(st.Nodes, func(n client.NodeStatus) bool { return n.ID == id })
		if at < 0 {
			return nil, exit.New(exit.Precondition, fmt.Errorf("the cluster has no node %d", id), next)
		}
		if st.Nodes[at].State == "removed" {
			return nil, exit.New(
				exit.Precondition,
				fmt.Errorf("node %d was removed; what runs in its place has another id", id),
				next,
			)
		}
	}

	for _, zone := range zones {
		countBefore := len(ids)
		for _, n := range st.Nodes {
			if n.Zone == zone && n.State != "removed" {
				ids = append(ids, n.ID)
			}
		}
		if len(ids) == countBefore {
			return nil, exit.New(exit.Precondition, fmt.Errorf("no node is in zone %.80q", zone), next)
		}
	}
	slices.Sort(ids)
	return slices.Compact(ids), nil
}

// maybeInZones returns the members, other than ids, that may be in one of zones although their own
// setting does not say so: those without a zone, and those whose zone differs only in case.
func maybeInZones(st client.Status, ids []wire.NodeID, zones []string) (unclear []wire.NodeID) {
	for _, n := range st.Nodes {
		mayBeIn := func(zone string) bool { return n.Zone == "" || strings.EqualFold(n.Zone, zone) }
		isMember := n.State != "removed" && n.State != "listed"
		if isMember && !slices.Contains(ids, n.ID) && slices.ContainsFunc(zones, mayBeIn) {
			unclear = append(unclear, n.ID)
		}
	}
	return unclear
}

// checkStop finds the groups that may lose their quorum if the nodes ids stop. It checks both a
// group's current voters and the voters that it is moving to.
func checkStop(st client.Status, ids []wire.NodeID) canStopResult {
	result := canStopResult{Nodes: ids, Groups: []wire.GroupID{}, Keyspaces: []string{}}
	stops := func(id wire.NodeID) bool { return slices.Contains(ids, id) }
	remaining := remainingNodes(st, ids)
	for _, g := range st.Groups {
		losesNow := slices.ContainsFunc(g.Voters, stops) && !remaining.Count(&g).SureOfQuorum()
		losesAfterMove := slices.ContainsFunc(g.WantedVoters, stops) && !remaining.CountWanted(&g).SureOfQuorum()
		// A group whose majority was removed has no quorum to lose, and waiting does not repair it.
		if (losesNow || losesAfterMove) && !survey.MajorityRemoved(&st, &g) {
			result.Groups = append(result.Groups, g.ID)
		}
	}

	for _, k := range st.Keyspaces {
		// The status lists the groups by id, so result.Groups is sorted.
		if _, loses := slices.BinarySearch(result.Groups, k.Group); loses {
			result.Keyspaces = append(result.Keyspaces, k.Name)
		}
	}
	result.CanStop = len(result.Groups) == 0
	return result
}

// remainingNodes returns the nodes that run while the nodes ids are stopped. A node's entry is true
// if it can be counted on, and false if it is in doubt. SureOfQuorum counts only the former.
//
// The status's findings put a node in doubt if its disk has trouble, if it is rebuilding its
// replicas, or if it has failed. Of two nodes that cannot reach each other directly, only one is
// counted on.
func remainingNodes(st client.Status, ids []wire.NodeID) survey.Running {
	remaining := survey.RunningIn(&st)
	for _, id := range ids {
		delete(remaining, id)
	}
	for _, f := range st.Findings {
		if f.Code == "disk" || f.Code == "rebuilding" || f.Code == survey.NodeFailed {
			remaining[f.Node] = false
		}
	}
	for _, f := range st.Findings {
		if a, b, down := survey.LinkOf(f); (down || f.Code == findings.PathDetour.Code) && remaining[a] {
			remaining[b] = false
		}
	}
	return remaining
}

// affectedNames names the keyspaces of v, and then its other groups.
func (v canStopResult) affectedNames(st client.Status) string {
	named := map[wire.GroupID]bool{}
	for _, k := range st.Keyspaces {
		named[k.Group] = true
	}
	var parts []string
	if len(v.Keyspaces) > 0 {
		parts = append(parts, survey.Names("keyspace", v.Keyspaces))
	}
	others := slices.DeleteFunc(slices.Clone(v.Groups), func(id wire.GroupID) bool {
		return named[id]
	})
	if len(others) > 0 {
		parts = append(parts, survey.Names("group", others))
	}
	return strings.Join(parts, " and in ")
}
