package preflight

import (
	"fmt"
	"slices"

	"flotilla/raft/voters"
	"flotilla/raft/wire"
)

// Rule judges the answers to a preflight check. It returns a *Refusal, or nil if the command may go
// on.
type Rule func(Answers) error

// repairOrStop is what an operator can do about a node that runs and is cut off.
const repairOrStop = "repair the network between the nodes, which loses nothing, or stop for good what is to be given up"

// Recovery describes whom a recovery gives up.
type Recovery struct {
	// Gone has the nodes that the operator has named.
	Gone []wire.NodeID
	// LostDisks has the nodes whose directories are given up. They run, but must take no part.
	LostDisks []wire.NodeID
	// Survivors has the nodes that go on. It is empty if group 0 needs no recovery.
	Survivors []wire.NodeID
	// Groups has the data groups that are recovered without their removed voters.
	Groups []wire.GroupID
	// ShutOut has the nodes that an earlier run has given up already. That cannot be undone, so
	// they must not keep the recovery from ending.
	ShutOut []wire.NodeID
}

// Check is the Rule of a recovery. It refuses if a node answers that r would leave behind.
func (r Recovery) Check(all Answers) error {
	running := all.Members().Filter(func(a Answer) bool {
		waits := slices.Contains(r.LostDisks, a.Node) && a.Report != nil && TakesNoPart(a.Report)
		return !waits && !slices.Contains(r.ShutOut, a.Node)
	})
	if named := running.Among(r.Gone); len(named) > 0 {
		return refuse(named, "--gone names", "leave a node that runs out of --gone; if it is cut off, "+repairOrStop)
	}

	// A node may have joined at the other side of a partition, so that no survivor knows it.
	unknown := running.Filter(func(a Answer) bool {
		return len(r.Survivors) > 0 && !slices.Contains(r.Survivors, a.Node) && !all.IsRemoved(a.Node)
	})
	if len(unknown) > 0 {
		return refuse(unknown, "the survivors would continue without", repairOrStop)
	}

	removedVoters := running.Filter(func(a Answer) bool {
		return all.IsRemoved(a.Node) && slices.ContainsFunc(r.Groups, func(id wire.GroupID) bool {
			g := a.group(id)
			return a.Report == nil || (g != nil && slices.Contains(g.Voters, a.Node))
		})
	})
	return refuse(removedVoters, "the recovery would give up the replicas at the removed",
		"a removed node that is cut off may still acknowledge writes, so stop it for good; "+
			"`flotilla offline save` then saves the data that only this node holds")
}

// Removal is the Rule for removing node id by force. It refuses if the node answers, although some
// member does not reach it and so reports it as down. A node that all reach may be removed, because
// nobody takes it for dead, and it hears of its removal at once.
func Removal(id wire.NodeID) Rule {
	return func(all Answers) error {
		blind := all.witnesses().Filter(func(w Answer) bool { return !w.reaches(id) })
		if len(blind) == 0 || all.IsRemoved(id) {
			return nil
		}
		return refuse(
			all.Members().Among([]wire.NodeID{id}),
			fmt.Sprintf("node %d is only cut off from", blind[0].Node),
			"remove it without --unsafe-force, "+repairOrStop,
		)
	}
}

// GroupDeletion is the Rule for deleting a group by force. It refuses if the group seems to have
// lost its quorum only because replicas that answer are cut off. A group whose quorum all reach may
// be deleted, because its replicas hear of that at once.
func GroupDeletion(id wire.GroupID) Rule {
	return func(all Answers) error { return all.checkDeletion(id, fmt.Sprint("group ", id)) }
}

// KeyspaceDeletion is GroupDeletion for the keyspaces of these names.
func KeyspaceDeletion(names ...string) Rule {
	return func(all Answers) error {
		for _, name := range names {
			if id, found := all.groupOf(name); found {
				if err := all.checkDeletion(id, "keyspace "+name); err != nil {
					return err
				}
			}
		}
		return nil
	}
}

// checkDeletion implements GroupDeletion. what names the group.
func (all Answers) checkDeletion(id wire.GroupID, what string) error {
	if err := all.checkCutOffReplicas(id, what); err != nil {
		return err
	}

	// A node that is cut off itself reports a healthy group as lost.
	for _, w := range all.witnesses() {
		hidden := all.votersHiddenFrom(w, id)
		runs := func(n wire.NodeID) bool { return w.reaches(n) || slices.Contains(hidden.Nodes(), n) }
		if len(hidden) > 0 && isQuorum(w.group(id).Voters, runs) {
			return refuse(hidden,
				fmt.Sprintf("%s has not lost its quorum; node %d is only cut off from", what, w.Node),
				"delete it without --unsafe-force, or repair the network between the nodes first")
		}
	}
	return nil
}

// Replacement is the Rule for restoring a keyspace in place. It refuses if the cluster lacks the
// keyspace's quorum, and a replica answers that is cut off. The restore could not end the writes of
// such replicas. A keyspace with a quorum is replaced in order, whoever else is cut off.
func Replacement(name string) Rule {
	return func(all Answers) error {
		id, found := all.groupOf(name)
		if !found {
			return nil
		}
		return all.checkCutOffReplicas(id, "keyspace "+name)
	}
}

// checkCutOffReplicas refuses if a node that can change the catalog lacks the quorum of a group,
// and one of the voters that it misses has answered. what names the group.
func (all Answers) checkCutOffReplicas(id wire.GroupID, what string) error {
	for _, w := range all.witnesses().Filter(Answer.isLed) {
		before := fmt.Sprintf("%s has no quorum at node %d, which is cut off from", what, w.Node)
		if err := refuse(all.votersHiddenFrom(w, id), before, repairOrStop); err != nil {
			return err
		}
	}
	return nil
}

// votersHiddenFrom returns the voters of a group that have answered, although the witness w does
// not reach them. It returns none if w reaches a quorum all the same.
//
// A removed voter counts, because it may not know of its removal. But if it has a leader of group
// 0, it belongs to a majority that a recovery has shut out, and was given up then.
func (all Answers) votersHiddenFrom(w Answer, id wire.GroupID) Answers {
	g := w.group(id)
	if g == nil || isQuorum(g.Voters, w.reaches) {
		return nil
	}
	return all.Members().Among(g.Voters).Filter(func(a Answer) bool {
		shutOut := all.IsRemoved(a.Node) && a.isLed()
		return !w.reaches(a.Node) && !shutOut
	})
}

// isQuorum reports whether the nodes for which counts is true are a quorum of ids.
func isQuorum(ids []wire.NodeID, counts func(wire.NodeID) bool) bool {
	return voters.Count(ids, func(id wire.NodeID) voters.Facts { return voters.Facts{Down: !counts(id)} }).HasQuorum()
}

// Succession is the Rule for a restored cluster that takes the place of the cluster clusterID.
func Succession(clusterID string) Rule {
	return func(all Answers) error {
		return refuse(all.OfCluster(clusterID).Members(), "the old cluster is not lost: it still runs at",
			"bring it back with `flotilla cluster recover` if it has no quorum, or stop all its nodes, "+
				"and add their data directories to --from")
	}
}

// Purge is the Rule for removing groups from the backup of the cluster clusterID by force, which is
// meant for a cluster that is lost. It refuses if a node of that cluster still has one of them, or
// runs and gives no report.
func Purge(clusterID string, groups []wire.GroupID) Rule {
	return func(all Answers) error {
		ours := all.OfCluster(clusterID)
		holders := ours.witnesses().Filter(func(a Answer) bool {
			return slices.ContainsFunc(groups, func(id wire.GroupID) bool { return a.group(id) != nil })
		})
		const remedy = "delete the keyspace first, and purge it without --from and --force"
		if len(holders) > 0 {
			return refuse(holders, "the cluster is not lost, and the keyspace still exists at", remedy)
		}
		// A node with a leader speaks for those that have given no report.
		if slices.ContainsFunc(ours.witnesses(), Answer.isLed) {
			return nil
		}
		return refuse(ours.Filter(func(a Answer) bool { return a.Report == nil && !ours.IsRemoved(a.Node) }),
			"the cluster may not be lost, and the keyspace may still exist at",
			remedy+"; if that is another cluster, leave out --tls-dir")
	}
}
