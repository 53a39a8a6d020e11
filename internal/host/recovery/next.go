package recovery

import (
	"cmp"
	"fmt"
	"slices"

	"flotilla/catalog"
	"flotilla/epoch"
	"flotilla/internal/admin/ops"
	"flotilla/raft/voters"
	"flotilla/raft/wire"
)

// Step is the next action in the recovery of group 0 from the permanent loss of some nodes. The
// operator names these nodes (gone), and the others are the survivors.
//
// The caller repeatedly collects a Report from each survivor, and carries out the Step that follows
// from the reports:
//  1. Every survivor shuts out the lost nodes, that is, refuses their connections permanently.
//  2. The survivor with the most up-to-date log is ordered to lead, and removes the lost nodes.
//     This forced election is called a rescue.
//
// If no field is set, the caller waits and asks again.
//
// A Report has several lists of nodes. Connected and ShutOut describe the survivor's connections.
// Expected (should run), Announced (have yet to join) and Removed are from its catalog. Members is
// the membership that its replica of group 0 acts on. The lists are treated as sets, with the
// functions at the end of this file.
type Step struct {
	// ShutOutAt are the survivors that have yet to shut out (refuse connections from) the
	// permanently lost nodes.
	ShutOutAt []wire.NodeID
	// Leader is the survivor that is to become the leader, and Order is the order to send to it.
	// Both are zero unless the step is the forced election.
	Leader wire.NodeID
	Order  Order
	// Remove says that group 0 has its quorum, and is to remove the lost nodes by ordinary commits.
	// Only NextOrRemove sets it.
	Remove bool
	// Epoch is the epoch of the newest catalog among the survivors. The epoch counts the
	// leaderships of group 0. ShutOutAt and Remove are valid only for that epoch.
	Epoch epoch.Epoch
	// GiveUpAt are the survivors that have yet to refuse the directories of lost disks. Admit says
	// that group 0 is to admit the new ones. Disks is the order for both (lostdisks.go).
	GiveUpAt []wire.NodeID
	Admit    bool
	Disks    DisksOrder
	// Done says that group 0 works without the lost nodes, and that all its members know it.
	Done bool
}

// Next returns the next step in recovering group 0 from the loss of the nodes in gone, or the
// reason to refuse. reports has one entry for each node that answered, and must not be empty.
//
// The reports may be outdated, and of different moments. That is safe for three reasons. A node
// that is shut out stays shut out. The election itself checks whose log is the most up to date. And
// each order names the state that it is planned for, so it is ignored in any other state
// (orders.go).
func Next(gone []wire.NodeID, reports []Report) (Step, error) {
	merged, survivors := merge(reports)
	working := workingNodes(survivors, &merged, reports)
	// A recovery has begun if each lost node is shut out by some survivor. A recovery that has
	// begun is carried on even if group 0 has a quorum. Otherwise a quorum is a reason to refuse.
	begun := includesAll(merged.ShutOut, gone)
	if !merged.Starting && !begun && isMajority(working, &merged.Members) {
		return Step{}, cmp.Or(
			checkKnown(gone, &merged),
			refusal("group 0 has its quorum and needs no recovery: take a lost node out with `flotilla member remove`"),
		)
	}
	return nextRescue(gone, reports)
}

// workingNodes returns the nodes that have answered (survivors) or are connected, except those that
// are shut out or report a fault.
func workingNodes(survivors []wire.NodeID, merged *Report, reports []Report) []wire.NodeID {
	var faulty []wire.NodeID
	for i := range reports {
		if reports[i].Fault != "" {
			faulty = append(faulty, reports[i].Node)
		}
	}
	running := union(survivors, merged.Connected)
	return without(running, union(merged.ShutOut, faulty))
}

// NextOrRemove is like Next, but does not refuse if group 0 has a quorum among the survivors. The
// lost nodes are still shut out, and are then removed by ordinary commits.
func NextOrRemove(gone []wire.NodeID, reports []Report) (Step, error) {
	step, err := nextRescue(gone, reports)
	merged, survivors := merge(reports)
	if err != nil || merged.Starting || !isMajority(survivors, &merged.Members) {
		return step, err
	}

	// Find the survivors that would still accept a connection from some lost node.
	var stillAccepting []wire.NodeID
	for i := range reports {
		r := &reports[i]
		refused := union(r.ShutOut, r.Recovery.Gone)
		if !includesAll(refused, gone) {
			stillAccepting = append(stillAccepting, r.Node)
		}
	}

	allRemoved := includesAll(merged.Removed, gone)
	allListed := includesAll(merged.Recovery.Gone, gone)
	switch {
	case len(stillAccepting) > 0:
		return Step{ShutOutAt: stillAccepting, Epoch: merged.Epoch}, nil
	case !allRemoved, canListGone(merged.Level) && !allListed:
		// The catalog has yet to remove a lost node. Or the cluster's upgrade level is high enough
		// (canListGone) for the catalog to list the nodes that are shut out, in Recovery.Gone, and
		// that list lacks a lost node.
		return Step{Remove: true, Epoch: merged.Epoch}, nil
	}
	return Step{Done: step.Done}, nil
}

// nextRescue returns the next step of a forced election, without asking whether group 0 needs one.
func nextRescue(gone []wire.NodeID, reports []Report) (step Step, _ error) {
	merged, survivors := merge(reports)
	if merged.Starting {
		return step, nil
	}
	if err := checkCanGiveUp(gone, survivors, &merged, reports); err != nil {
		return step, err
	}

	// If group 0 has recovered, there is nothing more to order. While some member has not heard of
	// it, the step is empty, and the caller waits.
	if merged.isRecovered(gone, survivors) {
		return Step{Done: allMembersRecovered(gone, survivors, &merged, reports)}, nil
	}

	for i := range reports {
		if r := &reports[i]; !includesAll(r.ShutOut, gone) {
			step.ShutOutAt = append(step.ShutOutAt, r.Node)
		}
	}
	step.Epoch = merged.Epoch
	// All survivors have shut out the lost nodes, so order the election. The command tells the new
	// leader the highest epoch that any survivor has heard of (Observed), and the groups that have
	// replicas but are missing from a catalog (Unknown).
	if len(step.ShutOutAt) == 0 {
		leader := nextCandidate(reports)
		step.Leader = leader.Node
		step.Order.For = leader.LogEnd()
		step.Order.Survivors = survivors
		step.Order.Command = catalog.Recover{
			Gone:     gone,
			Observed: merged.Observed,
			Unknown:  merged.Unknown,
			Applied:  merged.Applied,
		}
	}
	return step, nil
}

// allMembersRecovered reports whether every member of group 0 has reported the end of the recovery.
func allMembersRecovered(gone, survivors []wire.NodeID, merged *Report, reports []Report) bool {
	for i := range reports {
		r := &reports[i]
		if !merged.Members.Contains(r.Node) {
			continue
		}
		// The leader updates the catalog's list of voters only after a majority of the new voters
		// has stored that the change is in effect.
		listsLostVoter := len(intersection(gone, r.Voters)) > 0
		if !r.isRecovered(gone, survivors) || listsLostVoter {
			return false
		}
	}
	return true
}

// checkKnown returns an error if gone has a node that no survivor has heard of.
func checkKnown(gone []wire.NodeID, merged *Report) error {
	unknown := without(gone, union(merged.Expected, merged.Announced, merged.Removed, merged.ShutOut, merged.Connected))
	if len(unknown) > 0 {
		return &wire.Error{
			Code:   wire.CodeBadRequest,
			Detail: fmt.Sprintf("the cluster has no %s", ops.NodePhrase(unknown)),
		}
	}
	return nil
}

// orLostDisk ends the advice for a node that has not answered.
const orLostDisk = ", or in --lost-disk the nodes that are waiting with an empty data directory"

// checkCanGiveUp returns the reason why the nodes in gone must not be given up, or nil. It requires
// that:
//   - the nodes in gone are known and do not run;
//   - gone includes the nodes that an unfinished recovery has shut out;
//   - all other nodes have answered, have a working replica of group 0, and reach each other.
func checkCanGiveUp(gone, survivors []wire.NodeID, merged *Report, reports []Report) error {
	if err := checkKnown(gone, merged); err != nil {
		return err
	}
	running := union(survivors, merged.Connected)
	if named := intersection(gone, running); len(named) > 0 {
		return stillRunningError(named)
	}
	if omitted := without(merged.ShutOut, union(gone, merged.Removed)); len(omitted) > 0 {
		return refusal("an unfinished recovery has shut out %s for good: add that to --gone",
			ops.NodePhrase(omitted))
	}

	unanswered := without(requiredNodes(gone, merged), survivors)
	if unreachable := intersection(unanswered, merged.Connected); len(unreachable) > 0 {
		return refusal("a connection but no answer from %s: every survivor must reach all others",
			ops.NodePhrase(unreachable))
	} else if len(unanswered) > 0 {
		return refusal("no answer from %s, which may have later changes: start what can come back, and name in --gone what is gone for good"+
			orLostDisk,
			ops.NodePhrase(unanswered))
	}

	for i := range reports {
		r := &reports[i]
		if r.Fault != "" {
			return refusal("group 0 cannot work at node %d (%.200s): fix that, or stop the node for good and name it in --gone",
				r.Node, r.Fault)
		}
		disconnected := without(survivors, union(r.Connected, []wire.NodeID{r.Node}))
		if len(disconnected) > 0 {
			return refusal("node %d does not reach %s: fix the network between the survivors",
				r.Node, ops.NodePhrase(disconnected))
		}
	}
	return nil
}

// merge combines the reports into one, and returns the nodes that sent them. Lists are united, and
// for the membership and the catalog the newest report wins. merged.Starting says that at least one
// node is still starting.
func merge(reports []Report) (merged Report, nodes []wire.NodeID) {
	for i := range reports {
		r := &reports[i]
		nodes = append(nodes, r.Node)
		merged.Starting = merged.Starting || r.Starting
		merged.Expected = union(merged.Expected, r.Expected)
		merged.Announced = union(merged.Announced, r.Announced)
		merged.Removed = union(merged.Removed, r.Removed)
		merged.Connected = union(merged.Connected, r.Connected)
		merged.ShutOut = union(merged.ShutOut, r.ShutOut)
		merged.Unknown = union(merged.Unknown, r.Unknown)
		merged.Observed = max(merged.Observed, r.Observed)
		if r.Members.Index >= merged.Members.Index {
			merged.Members = r.Members
		}
		if r.Applied >= merged.Applied {
			merged.Node = r.Node
			merged.Applied = r.Applied
			merged.Epoch = r.Epoch
			merged.Level = r.Level
			merged.Recovery = r.Recovery
		}
	}
	return merged, union(nodes)
}

// requiredNodes returns the nodes that must take part in the recovery. A connected node counts even
// if no catalog knows it, because its joining may be among the lost changes.
func requiredNodes(gone []wire.NodeID, merged *Report) []wire.NodeID {
	return without(union(merged.Expected, merged.Connected), union(gone, merged.Removed))
}

// isMajority reports whether nodes include a quorum of the voters of m.
func isMajority(nodes []wire.NodeID, m *wire.Membership) bool {
	return voters.CountMembers(m, func(n wire.NodeID) voters.Facts {
		return voters.Facts{Down: !slices.Contains(nodes, n)}
	}).HasQuorum()
}

func refusal(format string, args ...any) error {
	return &wire.Error{Code: wire.CodeUnsafe, Detail: fmt.Sprintf(format, args...)}
}

func stillRunningError(nodes []wire.NodeID) error {
	return refusal("--gone names %s, which answered: leave a node that runs out of --gone, or stop it for good",
		ops.NodePhrase(nodes))
}

// union returns a new sorted list with each element of the lists once.
func union[T cmp.Ordered](lists ...[]T) []T {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(lists...))))
}

// without returns the nodes of a that are not in b.
func without(a, b []wire.NodeID) []wire.NodeID {
	return slices.DeleteFunc(slices.Clone(a), func(n wire.NodeID) bool {
		return slices.Contains(b, n)
	})
}

// includesAll reports whether every one of nodes is in set.
func includesAll(set, nodes []wire.NodeID) bool { return len(without(nodes, set)) == 0 }

// intersection returns the nodes of a that are in b.
func intersection(a, b []wire.NodeID) []wire.NodeID { return without(a, without(a, b)) }
