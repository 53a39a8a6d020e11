package recovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
	"flotilla/internal/format/linkwire"
	"flotilla/raft/wire"
)

// CatalogNode is a Node that gives access to its catalog. *flotilla.Host implements it.
type CatalogNode interface {
	Node
	View() *catalog.View
}

// Groups plans and directs the recovery of data groups (all but group 0) that have lost their
// majority. It runs at one surviving node, At, and keeps no state.
//
// Planning changes nothing, and has these steps:
//  1. Every remaining node reports on its replica of each group.
//  2. NextGroup decides from the reports whether the group still has a quorum (the plan is then
//     Done), and otherwise which node has the most up-to-date replica (the plan's Source).
//  3. That replica is compared with the backup's copy of the group (the plan's Backup).
//  4. groupPlan.choose decides where the group comes back from: the surviving replica ("in place"),
//     the backup, an empty state, or nowhere.
//
// A group is a keyspace if its plan has a Keyspace name. A plan may be made below level.MinServing,
// but a keyspace is recovered only once the cluster has reached it.
type Groups struct {
	At CatalogNode
	// CompareBackup compares the surviving replicas with the backup. PrepareBackup keeps a
	// recovered group from superseding a later state in the backup, and reports whether the backup
	// began a new timeline (a separate history) for that purpose. Both may be nil.
	CompareBackup ops.CompareBackup
	PrepareBackup func(ctx context.Context, group wire.GroupID, keptUpTo wire.Index) (bool, error)
}

// groupPlan is the plan of one group.
type groupPlan struct {
	ops.GroupRecovery
	// remains describes the surviving replica at node Source, for the comparison with the backup.
	remains ops.Remains
	// answers has the report of each node.
	answers map[wire.NodeID]ReplicaReport
	// err is why the group cannot be recovered in place, or nil.
	err error
	// ownMachine says that the group has a program's own state machine, which gets no command.
	ownMachine bool
	// lastCommandIndex is an index after which no survivor has a command, or 0 if that is unknown.
	// A backup that reaches it has all the survivors' commands.
	lastCommandIndex wire.Index
	// replacedUpTo is how far the backup has this group's own log, if Backup describes a successor.
	replacedUpTo wire.Index
	// comparedElsewhere says that Backup describes another place than the one the cluster ships to.
	comparedElsewhere bool
	// faulty says that a survivor's replica does not work. A comparison then cannot tell what that
	// replica has.
	faulty bool
	// stalled is set if a majority of the group's voters survives, but too few of their
	// replicas work.
	stalled error
	// willBeKept says that the keyspace has lost its name, and that the recovery of group 0, which
	// comes first, ends its expiry.
	willBeKept bool
}

// result returns the plan in the form that is sent to the client.
func (p *groupPlan) result() ops.GroupRecovery {
	r := p.GroupRecovery
	if e, ok := errors.AsType[*wire.Error](p.err); ok && e.Detail != "" {
		r.Problem = e.Detail
	} else if p.err != nil {
		r.Problem = p.err.Error()
	}
	return r
}

// Plan returns a page of the groups that have no quorum without the nodes q.Gone and the nodes that
// were already removed. The page begins after the group q.After. Plan changes nothing, and does not
// need group 0.
func (gs Groups) Plan(ctx context.Context, q ops.LostGroups) (ops.GroupPlans, error) {
	var next wire.GroupID
	q.Groups = nil
	for g := range gs.At.View().Live() {
		if len(q.Groups) == ops.MaxGroupsPerRequest {
			next = q.Groups[len(q.Groups)-1]
			break
		} else if g.ID > q.After {
			q.Groups = append(q.Groups, g.ID)
		}
	}

	plans, reply, err := gs.plan(ctx, q)
	for _, p := range plans {
		if p.stalled != nil {
			p.Done = false
			p.From = ops.FromNothing
			p.err = p.stalled
		}
		if !p.Done {
			reply.Groups = append(reply.Groups, p.result())
		}
	}

	reply.Next = next
	// Only the first page lists the keyspaces that exist only in the backup.
	if q.After != 0 {
		reply.OnlyInBackup = nil
	}
	return reply, err
}

// PlanOne returns the plan of one group that is no keyspace, a majority of whose voters was
// removed. It fails with the reason if the group cannot be recovered. It never chooses the backup.
func (gs Groups) PlanOne(ctx context.Context, id wire.GroupID) (ops.GroupRecovery, error) {
	switch g, found := gs.At.View().FindGroup(id); {
	case id == wire.MetadataGroup:
		return ops.GroupRecovery{}, &wire.Error{
			Code:   wire.CodeConflict,
			Detail: "it holds the cluster's metadata: use `flotilla cluster recover`",
		}
	case !found || g.Deleted:
		return ops.GroupRecovery{}, &wire.Error{
			Code:   wire.CodeConflict,
			Group:  id,
			Detail: "the cluster has no such group",
		}
	case g.Name != "":
		return ops.GroupRecovery{}, &wire.Error{
			Code:   wire.CodeConflict,
			Group:  id,
			Detail: "it is a keyspace: use `flotilla cluster recover`",
		}
	}

	plans, _, err := gs.plan(ctx, ops.LostGroups{Groups: []wire.GroupID{id}, WithoutBackup: true})
	if err != nil {
		return ops.GroupRecovery{}, tagWithGroup(id, err)
	}
	return plans[0].GroupRecovery, tagWithGroup(id, plans[0].err)
}

// tagWithGroup sets the group id in err, if that is a *wire.Error, and returns err.
func tagWithGroup(id wire.GroupID, err error) error {
	if e, ok := errors.AsType[*wire.Error](err); ok {
		e.Group = id
	}
	return err
}

// plan plans q.Groups as if the lost nodes were already removed, and the cluster at
// level.MinServing. It fills in all of the reply except Groups.
func (gs Groups) plan(ctx context.Context, q ops.LostGroups) (plans []*groupPlan, reply ops.GroupPlans, _ error) {
	v := withLostDisks(gs.At.View(), q.Disks)
	gone := union(q.Gone, removedNodes(v))
	nodes := remainingNodes(v, union(gone, q.Disks))
	request := replicasRequest{Groups: q.Groups, Describe: true}
	for i, answers := range askReplicas(ctx, gs.At, nodes, request) {
		unanswered := nodesWithoutAnswer(nodes, answers)
		if len(unanswered) > 0 {
			return nil, reply, noAnswerError(unanswered)
		}

		anticipateRemoval(answers, gone)
		p := planGroup(v, q.Groups[i], nodes, answers)
		p.willBeKept = willBeKept(v, q.Groups[i], nodes)
		plans = append(plans, p)
	}

	lost := slices.DeleteFunc(slices.Clone(plans), func(p *groupPlan) bool { return p.Done })
	concurrently(lost, func(p *groupPlan) {
		if p.Keyspace == "" && p.Source != wire.NoNode && p.err == nil {
			gs.findMachine(ctx, p)
		}
	})
	gs.compareWithBackup(ctx, lost, &reply)
	for _, p := range lost {
		p.choose(v, q.WithoutBackup)
		p.describePassedOver(v)
		// This refuses the whole plan, so that no node is given up before the upgrade.
		if p.ownMachine && p.From == ops.FromSurvivor {
			if err := checkUpgraded(p.Survivors, p.answers); err != nil {
				return nil, reply, tagWithGroup(p.Group, err)
			}
		}
	}
	return plans, reply, nil
}

// willBeKept reports whether group 0 is about to be recovered from the remaining nodes, and will
// then keep the keyspace id because that has lost its name (catalog.Recover).
func willBeKept(v *catalog.View, id wire.GroupID, remaining []wire.NodeID) bool {
	g, _ := v.FindGroup(id)
	if !g.Stage().HasLostName() || g.Last.NeedsNoBackup || !keepsFormerKeyspaces(v) {
		return false
	}
	meta, _ := v.FindGroup(wire.MetadataGroup)
	survives := func(n wire.NodeID) bool { return slices.Contains(remaining, n) && g.Hosted(n) }
	return !isMajority(remaining, &meta.Members) && slices.ContainsFunc(g.Members.Voters, survives)
}

// nodesWithoutAnswer returns those of nodes that have no entry in answers.
func nodesWithoutAnswer(nodes []wire.NodeID, answers map[wire.NodeID]ReplicaReport) []wire.NodeID {
	var unanswered []wire.NodeID
	for _, n := range nodes {
		if _, answered := answers[n]; !answered {
			unanswered = append(unanswered, n)
		}
	}
	return unanswered
}

// anticipateRemoval changes the reports in answers to what they will be once the nodes in gone are
// removed, and the cluster has reached level.MinServing.
func anticipateRemoval(answers map[wire.NodeID]ReplicaReport, gone []wire.NodeID) {
	for n, a := range answers {
		a.Report.Level = max(a.Report.Level, level.MinServing)
		a.Report.Removed = gone
		a.Report.Connected = nil
		answers[n] = a
	}
}

// planGroup calls NextGroup, and adds what the most up-to-date replica has reported. A group that
// has been deleted is Done.
func planGroup(
	v *catalog.View,
	id wire.GroupID,
	nodes []wire.NodeID,
	answers map[wire.NodeID]ReplicaReport,
) *groupPlan {
	g, found := v.FindGroup(id)
	if !found || g.Deleted || id == wire.MetadataGroup {
		return &groupPlan{Group: id, Done: true}
	}

	p := &groupPlan{answers: answers}
	p.GroupRecovery, p.err = NextGroup(&g, nodes, answers)
	if p.Done {
		p.stalled = whyStalled(&g, answers)
	}

	p.lastCommandIndex = lastCommand(p.Survivors, answers)
	p.faulty = slices.ContainsFunc(p.Survivors, func(n wire.NodeID) bool {
		return answers[n].Report.Fault != ""
	})
	source := answers[p.Source]
	p.Revision = source.Revision
	// source.Link is the state of the keyspace's link, by which it may follow a keyspace of another
	// cluster.
	p.Follows = linkwire.Link{State: source.Link}.Follows()
	p.Switching = source.Link == linkwire.Switching
	p.remains = ops.Remains{
		Group:    id,
		Keyspace: g.Name,
		Source:   p.Source,
		LastTerm: source.Report.LastTerm,
		Last:     source.Report.Last,
		Applied:  source.Applied,
		Revision: source.Revision,
	}
	return p
}

// lastCommand returns an index after which none of the survivors has a command. It returns 0 if a
// survivor cannot tell, because its replica is faulty and has reported none.
func lastCommand(survivors []wire.NodeID, answers map[wire.NodeID]ReplicaReport) (last wire.Index) {
	for _, n := range survivors {
		a := answers[n]
		if a.LastCommand == 0 && a.Report.Fault != "" {
			return 0
		}
		last = max(last, a.LastCommand)
	}
	return last
}

// whyStalled returns an error if a group has lost a voter, and needs a faulty replica for its
// quorum. No election is forced in that case: the faulty replica may have the last writes, and
// repairing it loses nothing.
func whyStalled(g *catalog.Group, answers map[wire.NodeID]ReplicaReport) (why error) {
	var working []wire.NodeID
	hasLost := false
	for _, n := range g.Members.Voters {
		switch a, survives := answers[n]; {
		case a.Closed:
			// The group is being deleted, and needs no quorum.
			return nil
		case !survives:
			hasLost = true
		case a.Report.Fault != "":
			why = refusal("its quorum needs the replica at node %d, which does not work (%.200s): fix that, or %s",
				n, a.Report.Fault, adviceWithoutReplica(g))
		default:
			working = append(working, n)
		}
	}

	if !hasLost || isMajority(working, &g.Members) {
		return nil
	}
	return why
}

// compareWithBackup adds what the backup has to the plans and to the reply.
func (gs Groups) compareWithBackup(ctx context.Context, plans []*groupPlan, reply *ops.GroupPlans) {
	if gs.CompareBackup == nil {
		return
	}
	remains := make([]ops.Remains, len(plans))
	for i, p := range plans {
		remains[i] = p.remains
	}

	// Keep a third of the time, so that we can still answer, or recover without the backup, if the
	// bucket hangs.
	if end, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Until(end)*2/3)
		defer cancel()
	}

	v := gs.At.View()
	compared, err := gs.CompareBackup(ctx, remains)
	if err != nil {
		reply.BackupError = cmp.Or(err.Error(), "unknown error")
		reply.Listed = ops.ListedSoFar(err)
		return
	}

	for _, p := range plans {
		p.Backup = compared.Copies[p.Group]
		p.replacedUpTo = compared.ReplacedUpTo[p.Group]
		p.comparedElsewhere = compared.Elsewhere
	}
	reply.OnlyInBackup = compared.OnlyInBackup
	firstNew := v.NextGroupID()
	for i := range reply.OnlyInBackup {
		g := &reply.OnlyInBackup[i]
		g.FirstNew = firstNew
		g.Pending = countPending(v, g.Keyspace, firstNew)
	}
}

// minBump is the least amount by which a recovery raises a keyspace's revision above that of the
// lost replicas. A recovery derives the new revision from the time, at this many revisions
// per second.
const minBump = 100_000

// isNewerThanEarlierTimeline reports whether the survivors are newer than the backup's copy,
// although that copy may have the longer log.
//
// This can happen after a previous recovery that did not use the copy. That recovery began a new
// timeline of the backup. If the keyspace has not been uploaded to the new timeline since, its only
// copy is in the earlier timeline (Earlier), and is outdated.
//
// The sign of such a recovery is that the survivors' revision is more than minBump above the
// copy's. The sign is not trusted if the copy is of another group, if an unreadable object may have
// later changes (Doubt), or if the keyspace takes its revisions from another keyspace that it
// follows.
func (p *groupPlan) isNewerThanEarlierTimeline() bool {
	b := &p.Backup
	revisionHasJumped := p.Revision > b.Revision+minBump
	canTrustRevision := b.Group == p.Group && b.Doubt == "" && !p.Follows
	return b.Earlier && revisionHasJumped && canTrustRevision
}

// prefersBackup reports whether the group should be restored from the backup. A restore ends the
// surviving replicas, so the backup must be known to have everything that they have committed.
func (p *groupPlan) prefersBackup() bool {
	if p.hasLostSuccessor() {
		// The successor's copy says nothing about this group, which may have taken writes during a
		// partition. So the backup must have this group's commands too.
		return p.Source == wire.NoNode || p.isCoveredBy(p.replacedUpTo)
	}
	// Ahead says that the backup has more than the survivors with which it was compared. A faulty
	// survivor may have still more. In that case the backup must also cover the commands of all
	// survivors.
	covered := p.isCoveredBy(p.Backup.Index)
	if p.Backup.Ahead && (!p.faulty || covered) {
		return true
	}
	// The backup is also better for a keyspace that cannot be recovered in place (p.err), provided
	// that it covers the commands of all survivors.
	return covered && p.err != nil && p.Keyspace != ""
}

// isCoveredBy reports whether no survivor has a command after the index upTo.
func (p *groupPlan) isCoveredBy(upTo wire.Index) bool {
	return p.lastCommandIndex > 0 && upTo >= p.lastCommandIndex
}

// hasLostSuccessor reports whether the backup's copy is of a newer group, which has replaced this
// one by a change that the catalog has lost.
func (p *groupPlan) hasLostSuccessor() bool {
	return p.Backup.Ahead && p.Backup.Group != p.Group
}

// choose sets p.From, which says what a group without a quorum is recovered from. FromNothing means
// that it cannot be recovered, and p.err then says why.
func (p *groupPlan) choose(v *catalog.View, withoutBackup bool) {
	if p.isNewerThanEarlierTimeline() {
		p.Backup = ops.BackupCopy{}
	}
	// A restored group has a new id, to which only a name or a route leads its clients. Any other
	// group goes on from its survivors, and protectBackup keeps what the backup has of it.
	isRouted := slices.Contains(v.Routing.Shards[:], p.Group)
	canBeRestored := p.Keyspace != "" || isRouted
	// A keyspace that has lost its name is not restored, but deleted in favor of the backup's copy.
	// Only an operator may do that to one that is kept, so it goes on from its survivors too. So
	// does one that was resumed, and that the rise to the minimum serving level has made live under
	// its temporary name.
	g, _ := v.FindGroup(p.Group)
	mustStay := g.IsKept() || p.willBeKept || g.WasResumed()
	staysBesideCopy := mustStay && p.Backup.Name != "" && p.Backup.Name != p.Keyspace
	withoutBackup = withoutBackup || staysBesideCopy
	switch {
	case canBeRestored && p.prefersBackup() && !withoutBackup:
		p.From, p.err = ops.FromBackup, nil
	case p.hasLostSuccessor() && !withoutBackup:
		p.From = ops.FromNothing
		p.err = p.leaveChoiceToOperator()
	case p.err != nil:
		p.From = ops.FromNothing
	case p.Source != wire.NoNode:
		p.From = ops.FromSurvivor
	case !canBeRestored && p.hasUnusableFiles(v), g.Stage().AwaitsName() && p.hasUnusableFiles(v):
		p.From = ops.FromNothing
		p.err = refusal(
			"no replica is left that can run, but its files may be the last copy: this command sets aside all " +
				"but the files of a program's own state machine; copy these, and save the rest with " +
				"`flotilla aside save --files`, before you give it up",
		)
	case g.Stage().AwaitsName():
		// The restore may have ended in changes that the catalog has lost, so the operator must
		// hear of it.
		p.From = ops.FromNothing
		p.err = refusal(
			"no replica is left of this unfinished restore: "+lookAside+"; otherwise give it up with "+
				"`flotilla keyspace delete %s --unsafe-force`, and repeat that restore if it is still wanted",
			p.Keyspace,
		)
	case g.Stage().HasLostName():
		p.From = ops.FromNothing
		p.err = p.giveUpImmutable(&g, p.hasUnusableFiles(v))
	case p.Keyspace != "" && p.hasUnusableFiles(v):
		p.From = ops.FromNothing
		p.err = refusal(
			"no replica is left that can run, but its files are set aside when this command runs: save them with "+
				"`flotilla aside save`, as `flotilla status` then shows, and use `flotilla keyspace restore %s` with that file%s",
			p.Keyspace, p.cautionOnFormerMembers(),
		)
	case p.Keyspace != "":
		p.From = ops.FromNothing
		p.err = refusal(
			"no replica is left: "+lookAside+"; use `flotilla keyspace restore %s` with a backup or a file, "+
				"or give it up with `flotilla keyspace delete %[1]s --unsafe-force`",
			p.Keyspace,
		)
	case isRouted:
		// No replica of this group is left. An empty group takes over its shards.
		p.From = ops.FromEmpty
	case g.PlainName != "":
		p.From = ops.FromNothing
		p.err = refusal("no replica is left of %q: "+lookAside+"; otherwise have the program replace it by an export "+
			"with Admin.ForceRestoreGroup, or give it up with `flotilla group delete %d --unsafe-force`", g.PlainName, p.Group)
	default:
		p.From = ops.FromNothing
		p.err = &wire.Error{Code: wire.CodeConflict, Detail: fmt.Sprintf(
			"no replica is left, and no keys are routed to it: "+lookAside+
				"; otherwise give it up with `flotilla group delete %d --unsafe-force`",
			p.Group,
		)}
	}

	if staysBesideCopy && p.From == ops.FromNothing {
		p.err = refusal("%s gets what the backup has of it; %s", p.Backup.CopyCommand(), p.result().Problem)
	}
}

// cautionOnFormerMembers returns the end of an advice to use the files that are left, or "".
func (p *groupPlan) cautionOnFormerMembers() string {
	var former []wire.NodeID
	for n, a := range p.answers {
		if a.HasLeft {
			former = append(former, n)
		}
	}
	if len(former) == 0 {
		return ""
	}
	return fmt.Sprintf("; %s had left the keyspace, and the files there lack all writes since",
		ops.NodePhrase(union(former)))
}

// giveUpImmutable returns the refusal for a keyspace that has lost its name, and has no replica
// left. Nothing can be restored in its place, and the backup knows it by its former name.
func (p *groupPlan) giveUpImmutable(g *catalog.Group, hasFiles bool) error {
	first := lookAside
	if hasFiles {
		first = "its files are set aside when this command runs, so first save them with `flotilla aside save`"
	}
	return refusal(
		"no replica is left that can run: %s; `flotilla backup list %s` shows what the backup has of group %d; "+
			"then give it up with `flotilla keyspace delete %s --unsafe-force`",
		first, g.FormerName, g.ID, g.Name,
	)
}

// lookAside precedes the advice to give up a group, whose only replica may be in a folder.
const lookAside = "first see whether `flotilla aside list` shows a folder that has one"

// leaveChoiceToOperator returns the refusal for a keyspace that has a lost successor, if each of
// the two may have writes that the other lacks. It says how to get both.
func (p *groupPlan) leaveChoiceToOperator() error {
	// The flag holds for the whole cluster, so an earlier use would cost other groups their backup.
	getOld := "once all other groups are back, a repetition with --without-backup gives the old one"
	if p.err != nil {
		getOld = "the old one cannot be recovered in place: " + p.result().Problem
	}
	return refusal(
		"the lost nodes had replaced it, but node %d may have writes to the old keyspace that the backup lacks; "+
			"`flotilla keyspace restore %s --life %s --as NAME` gives the new one; %s",
		p.Source, p.Keyspace, p.Backup.Timeline, getOld,
	)
}
