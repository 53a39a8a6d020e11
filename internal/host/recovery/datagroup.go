package recovery

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/revisions"
	"flotilla/internal/format/level"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/host/replica/machinestate"
	"flotilla/internal/sys/crashpoint"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// This file recovers a data group, which is any group but group 0, that has lost its quorum because
// nodes were removed from the cluster. The group is recovered in place, from the replicas that are
// left, the survivors:
//  1. Each node reports on its replica (ReportGroup).
//  2. NextGroup chooses the replica with the most up-to-date log, the source.
//  3. The source is ordered to get itself elected by the survivors alone (LeadGroup).
//  4. In a keyspace, the first command of the new term raises the revision (FirstOfKeyspace),
//     because clients may have seen revisions that are lost. So it does in a group of kv
//     (FirstOfKV). A program's own machine gets no command.
//
// A replica counts as gone if its node is removed, or if the catalog lists the node in the group's
// Lost, which means that the replica's disk was lost. Lists of nodes are treated as sets:
// without(a, b) is the nodes of a that are not in b.

// ReplicaReport describes a node's replica of a data group, if it has one.
type ReplicaReport struct {
	HasReplica bool
	// Report is the type with which a node describes its replica of group 0, and is reused here.
	// Its Members, Last and Fault give the replica's membership, the last index of its log, and the
	// reason why it does not work, if any. Of the fields about the node, only Node, Level, Removed
	// and Connected are set. Removed has the nodes that the node knows to be removed, and Connected
	// those to which it is connected.
	Report Report
	// Top is the highest upgrade level that the node knows.
	Top     level.Level `record:",optional"`
	Applied wire.Index  `record:",optional"`
	// Closed says that the group has committed its end, as the first step of a deletion.
	Closed bool `record:",optional"`
	// Revision is a keyspace's applied revision, and Link the state of its link to a source. They
	// are filled in only for a plan of the recovery, and stay zero if the replica is slow
	// to answer.
	Revision int64          `record:",optional"`
	Link     linkwire.State `record:",optional"`
	// LastCommand is an index after which the log has no command.
	LastCommand wire.Index `record:",optional"`
	// HasUnusedFiles says that the node still has the file of an earlier replica, such as a damaged
	// one. It is filled in only for a plan.
	HasUnusedFiles bool `record:",optional"`
	// HasLeft says that the group has removed the node, which keeps its replica because no member
	// shows a quorum. That replica is no survivor.
	HasLeft bool `record:",optional"`
	// Machine is the type of the replica's state machine. It is filled in only for a plan.
	Machine machinestate.MachineType `record:",optional"`
}

// ReportGroup describes the node's replica of a data group as it is now.
func (s *Survivor) ReportGroup(id wire.GroupID) ReplicaReport {
	return s.reportGroups([]wire.GroupID{id})[0]
}

func (s *Survivor) reportGroups(ids []wire.GroupID) []ReplicaReport {
	v := s.View()
	node := Report{
		Node:      v.Identity.NodeID,
		Level:     v.Level(),
		Removed:   removedNodes(v),
		Connected: union(s.Connected()),
	}
	reports := make([]ReplicaReport, len(ids))
	for i, id := range ids {
		r := ReplicaReport{Report: node, Top: cmp.Or(s.Top, level.Top)}
		status, runs := s.Engine.GroupStatus(id)
		_, stored := s.Log.State(id)
		r.HasReplica = runs || stored
		if r.HasReplica {
			s.describeReplica(&r.Report, id, &status)
			r.Applied = status.Applied
			r.Closed = errors.Is(status.Err, multiraft.ErrGroupClosed)
			// The end of the log is always a valid value for LastCommand. If the whole log is
			// applied, the index of the machine's last command is a lower one.
			r.LastCommand = r.Report.Last
			applied, known := s.Engine.LastCommand(id)
			if known && applied > 0 && status.Applied == r.Report.Last {
				r.LastCommand = applied
			}
		}
		if stored && !runs {
			r.Report.Fault = cmp.Or(r.Report.Fault, "it is not running")
		}
		r.HasLeft = r.HasReplica && v.HasLeft(id, &r.Report.Members)
		reports[i] = r
	}
	return reports
}

// LeadGroup begins to carry out o, which orders this node to lead a group. It does nothing if the
// survivors have a quorum and a leader already. It also does nothing if o is late, which means that
// the replica has changed since the order was planned.
func (s *Survivor) LeadGroup(o GroupOrder) error {
	if len(o.First) > 0 && s.machineType(o.Group) == machinestate.OwnMachine {
		return ownMachineError(o.Group)
	}
	status, _ := s.Engine.GroupStatus(o.Group)
	if isMajority(o.Survivors, &status.Members) && status.Leader != wire.NoNode {
		return nil
	}
	defer crashpoint.Here(crashpoint.RescueOrdered)
	return s.Engine.RescueIf(o.Group, o.Survivors, o.First, o.For.isCurrent)
}

// FirstOfKeyspace returns the command that begins the new term of a recovered keyspace, and raises
// its revision. shipped is the highest revision in the keyspace's backup. The new revision must
// also be above the one at the end of the keyspace's log. The caller cannot know that one, so the
// keyspace sees to it when it applies the command.
func FirstOfKeyspace(shipped int64, now time.Time) []byte {
	// Ignore a revision of more than 14 digits. For such a revision, Fresh would return the time in
	// microseconds, which the backup would mistake for the work of a restore by version 0.3. It is
	// then enough that the keyspace adds a margin to its own revision.
	if revisions.Long(shipped) {
		shipped = 0
	}
	return mvccwire.Recover(revisions.Fresh(shipped, now), now.UnixMilli())
}

// NextGroup decides the next step in the recovery of the data group g. nodes are the nodes that are
// not removed, and answers has their reports. The plan has one of three outcomes:
//   - Done is set: the group needs no recovery.
//   - Source is set: that node is to be elected by Survivors.
//   - Neither is set: no replica is left.
//
// After an error no step may be taken, and the plan only describes the replicas.
//
// The answers may be outdated, which is safe for two reasons. Every survivor refuses the removed
// nodes permanently. And the order to the source names the end of its log in these answers, so the
// source ignores the order if its log has changed.
func NextGroup(
	g *catalog.Group,
	nodes []wire.NodeID,
	answers map[wire.NodeID]ReplicaReport,
) (ops.GroupRecovery, error) {
	plan := ops.GroupRecovery{Group: g.ID, Keyspace: g.Name}
	if unanswered := nodesWithoutAnswer(nodes, answers); len(unanswered) > 0 {
		return plan, noAnswerError(unanswered)
	}

	var replicas []Report
	var removed []wire.NodeID
	// members is the newest membership that any replica acts on. After a crash it can be older than
	// the membership in the catalog.
	var members wire.Membership
	for _, n := range nodes {
		a := answers[n]
		removed = union(removed, a.Report.Removed)
		if !a.HasReplica || a.HasLeft || slices.Contains(g.Lost, n) {
			continue
		}
		replicas = append(replicas, a.Report)
		plan.Survivors = append(plan.Survivors, n)
		if a.Closed {
			plan.Done = true // A closed group is about to be deleted.
		}
		if a.Report.Members.Index > members.Index || len(members.Voters) == 0 {
			members = a.Report.Members
		}
	}
	if len(members.Voters) == 0 {
		members = g.Members
	}

	plan.Done = plan.Done || keepsQuorum(g, &members, removed)
	if plan.Done || len(replicas) == 0 {
		return plan, nil
	}

	source := mostUpToDate(replicas)
	allWork := !slices.ContainsFunc(replicas, func(r Report) bool { return r.Fault != "" })
	// If all replicas work, and even the best one has received nothing, then no data has survived.
	bestIsNew := source.Last == 0 && !source.Members.Contains(source.Node)
	if allWork && bestIsNew {
		plan.Survivors = nil
		return plan, nil
	}
	plan.Source, plan.KeptUpTo = source.Node, source.Last
	plan.LastTerm = source.LastTerm
	return plan, checkGroup(g, replicas, &source, removed)
}

// keepsQuorum reports whether a group has a quorum without the removed nodes and its lost replicas.
// members is the membership that a replica acts on. If the catalog has a later membership, that
// needs a quorum too.
func keepsQuorum(g *catalog.Group, members *wire.Membership, removed []wire.NodeID) bool {
	hasQuorum := func(m *wire.Membership) bool {
		return isMajority(without(m.Members(), union(removed, g.Lost)), m)
	}
	return hasQuorum(members) && (members.Index >= g.Members.Index || hasQuorum(&g.Members))
}

// adviceWithoutReplica says how to bring g back if a replica that it needs cannot be used.
func adviceWithoutReplica(g *catalog.Group) string {
	switch {
	case g.Name == "":
		return "stop that node for good, keep its directory, and name it in `flotilla cluster recover --gone`"
	case g.Stage().HasLostName():
		// Nothing can be restored in its place.
		return "save what is left of it, with `flotilla keyspace export --stale` or `flotilla offline save`, " +
			"and delete it once you do not need it"
	}
	return "use `flotilla keyspace restore " + g.Name +
		"`, without a backup from the file of `flotilla keyspace export --stale`"
}

// checkGroup returns why the replicas must not elect source, or nil.
func checkGroup(g *catalog.Group, replicas []Report, source *Report, removed []wire.NodeID) error {
	advice := adviceWithoutReplica(g)
	for _, r := range replicas {
		if r.Fault != "" {
			return refusal("the replica at node %d does not work (%.200s): fix that, or %s", r.Node, r.Fault, advice)
		}
		// The election is safe only if no survivor will ever again accept messages of the removed
		// nodes. notRefused has those that this node does not know to be removed, or to which it is
		// still connected.
		notRefused := union(without(removed, r.Removed), intersection(removed, r.Connected))
		if len(notRefused) > 0 {
			return refusal("node %d does not refuse %s yet: stop what still runs, and repeat the command",
				r.Node, ops.NodePhrase(notRefused))
		}
		if g.Name != "" && r.Level < level.MinServing {
			return refusal("node %d is not at upgrade level %d yet: do what `flotilla status` advises, and repeat the command",
				r.Node, level.MinServing)
		}
	}

	// The source's log must reach the membership that the catalog has, and the source must be a
	// member. The catalog accepts only a membership with a higher index than its current one, so it
	// would never learn of the changes in a log that ends before that index.
	if source.Last < g.Members.Index || !source.Members.Contains(source.Node) {
		return refusal("the most up-to-date replica, at node %d, "+
			"has not received the group's last membership change: %s",
			source.Node, advice)
	}
	return nil
}

func noAnswerError(nodes []wire.NodeID) error {
	return refusal("no answer from %s, which may have a replica: start what can come back, "+
		"and name in `flotilla cluster recover --gone` what is gone for good"+orLostDisk, ops.NodePhrase(nodes))
}
