package recovery

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// roundTimeout limits one round, in which each group takes one step, so that slow groups do not
// hold up the others for long.
const roundTimeout = time.Second

// Recover restores the quorum of each of q.Groups that still has a surviving replica. It does so
// "in place": the group keeps its id, and goes on from the best surviving log. The lost nodes must
// have been removed, and the catalog of gs.At, the node that directs the recovery, should be
// current.
//
// Recover makes a fresh plan for each group. A group whose backup is newer than its survivors is
// recovered only with q.WithoutBackup. Recover then works in rounds, on all groups concurrently.
// Each round asks the survivors for new reports on their replicas, and takes one step for
// each group:
//
//  1. The node with the most up-to-date replica (the plan's Source) is ordered to lead. KeptUpTo is
//     the last index of its log.
//  2. Once the group has a quorum and a leader, it commits one more entry, called a barrier. The
//     group is then Done.
//
// Recover returns shortly before ctx ends. A group that is neither Done nor has a Problem then
// needs another call, at any survivor.
func (gs Groups) Recover(ctx context.Context, q ops.LostGroups) (ops.GroupPlans, error) {
	if len(q.KeepInPlace)+len(q.KeepReplaced) > 0 {
		return ops.GroupPlans{Groups: keepAhead(ctx, gs.At, q.KeepInPlace, q.KeepReplaced)}, nil
	}
	plans, reply, err := gs.recover(ctx, q)
	for _, p := range plans {
		reply.Groups = append(reply.Groups, p.result())
	}
	return reply, err
}

// recover does the work of Recover. It plans, protects the backup, has the nodes set aside what it
// passes over, and then runs rounds until each group is done or has failed, or the time is up.
func (gs Groups) recover(ctx context.Context, q ops.LostGroups) ([]*groupPlan, ops.GroupPlans, error) {
	// union sorts the groups and drops duplicates. q.Gone lists nodes that a mere preview treats as
	// removed. A real recovery must not pretend that, so the list is cleared, and q.Disks too.
	q.Groups, q.Gone, q.Disks = union(q.Groups), nil, nil
	if len(q.Groups) > ops.MaxGroupsPerRequest {
		return nil, ops.GroupPlans{}, &wire.Error{
			Code:   wire.CodeBadRequest,
			Detail: fmt.Sprintf("name at most %d groups at once", ops.MaxGroupsPerRequest),
		}
	}
	if end, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		// Keep a tenth of the time for the answer.
		ctx, cancel = context.WithTimeout(ctx, time.Until(end)*9/10)
		defer cancel()
	}

	plans, reply, err := gs.plan(ctx, q)
	if err != nil {
		return nil, reply, err
	}

	// The keyspaces that only the backup has are listed in a plan, but not recovered here.
	reply.OnlyInBackup = nil
	gs.protectBackup(ctx, plans, q.WithoutBackup, reply.BackupError)
	gs.keepBeforeRescue(ctx, plans)
	var rescues []*rescue
	for _, p := range plans {
		// Include the groups that look done: an earlier call may have ended before their final
		// barrier.
		if p.err == nil && (p.From == ops.FromSurvivor || p.Done) {
			p.Done = false
			rescues = append(rescues, &rescue{initial: p})
		}
	}

	for len(rescues) > 0 {
		gs.runRound(ctx, rescues)
		rescues = slices.DeleteFunc(rescues, func(r *rescue) bool {
			return r.initial.Done || r.initial.err != nil
		})
		if len(rescues) > 0 && syncutil.Sleep(ctx, stepInterval) != nil {
			break
		}
	}
	return plans, reply, nil
}

// protectBackup keeps the recovery from destroying writes that only the backup has. It sets the
// error of each plan that would lose such writes, or that cannot be carried out in place.
//
// If the operator accepts the loss (withoutBackup), it calls PrepareBackup instead. That begins a
// new timeline, which is a separate history in the backup's bucket, so the old writes stay there.
// The plan's NewIncarnation reports it. readFailure says why the backup could not be read, or is
// empty.
func (gs Groups) protectBackup(ctx context.Context, plans []*groupPlan, withoutBackup bool, readFailure string) {
	var prepared, newTimeline bool
	var prepareErr error
	for _, p := range plans {
		switch {
		// p.From says where the group's state would come from. Only a surviving replica allows a
		// recovery in place.
		case p.From == ops.FromBackup:
			p.err = refusal("the backup has more than the survivors, or their replicas are not usable: repeat the command")
		case p.From == ops.FromEmpty:
			p.err = refusal("no replica is left: repeat the command with --accept-empty")
		case p.From != ops.FromSurvivor:
			// The group is not recovered in place.
		case readFailure != "" && !withoutBackup:
			p.err = refusal("the backup cannot be read (%.200s): fix that and repeat the command, or add --without-backup",
				readFailure)
		case !gs.mustPrepareBackup(p, readFailure):
			// There is nothing to protect.
		default:
			// Keep the backup from being superseded.
			if !prepared { // One new timeline serves all groups, and so does one failure.
				newTimeline, prepareErr = gs.PrepareBackup(ctx, p.Group, p.KeptUpTo)
				prepared = newTimeline || prepareErr != nil
			}
			p.NewIncarnation = newTimeline
			if prepareErr != nil {
				p.err = prepareErr
			}
		}
	}
}

// mustPrepareBackup reports whether recovering p in place may supersede writes that only the backup
// has. readFailure is as for protectBackup.
func (gs Groups) mustPrepareBackup(p *groupPlan, readFailure string) bool {
	if gs.PrepareBackup == nil {
		return false // there is no backup
	}
	compared := gs.CompareBackup != nil && readFailure == "" && !p.comparedElsewhere
	if !compared {
		return true
	}
	// A copy in an earlier timeline is safe, because the recovered group does not write to that
	// timeline.
	return p.Backup.Ahead && !p.Backup.Earlier
}

// rescue is the state of one group's recovery during one call of Recover. initial is the plan from
// the start of the call, and receives the result.
type rescue struct {
	initial *groupPlan
	// latest is a new plan, made from the latest round's reports. Its Done only says that the group
	// has a quorum. leader is the node that has reported that it leads, or NoNode.
	latest *groupPlan
	leader wire.NodeID
	// candidate is the report of the survivor that should campaign. It is mostly latest.Source.
	candidate Report
	// refusedSince is the time from which latest has had an error in every round. It is zero if the
	// last round had none.
	refusedSince time.Time
}

// runRound asks the survivors about all groups at once, and takes the next step of each.
func (gs Groups) runRound(ctx context.Context, rescues []*rescue) {
	// Only a limited number of groups take their steps at the same time. Shuffle, so that groups
	// which hang do not keep the same others waiting in every round.
	rand.Shuffle(len(rescues), func(i, j int) { rescues[i], rescues[j] = rescues[j], rescues[i] })
	ids := make([]wire.GroupID, len(rescues))
	for i, r := range rescues {
		ids[i] = r.initial.Group
	}

	v := gs.At.View()
	nodes := remainingNodes(v, nil)
	for i, answers := range askReplicas(ctx, gs.At, nodes, replicasRequest{Groups: ids}) {
		rescues[i].update(v, ids[i], nodes, answers)
	}

	if ctx.Err() != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, roundTimeout)
	defer cancel()
	concurrently(rescues, func(r *rescue) { gs.takeStep(ctx, r) })
}

// update makes a new plan for the group id from a round's answers. It marks the recovery as done if
// nothing is left to do.
func (r *rescue) update(v *catalog.View, id wire.GroupID, nodes []wire.NodeID, answers map[wire.NodeID]ReplicaReport) {
	r.latest = planGroup(v, id, nodes, answers)
	if r.latest.Source != wire.NoNode {
		r.candidate = groupCandidate(r.latest.Survivors, answers)
	}
	r.leader = wire.NoNode
	for n, a := range answers {
		if a.Report.Leads {
			r.leader = n
		}
		// A group is closed by a last entry in its log before it is deleted, so a closed group
		// needs no recovery.
		if a.Closed {
			r.initial.Done = true
		}
	}

	// latest.Done says that the group needs no new quorum. Normally the barrier is still to come.
	// Skip it if the group is deleted, or has no replica that could commit one.
	_, live := v.FindGroup(id)
	canCommitBarrier := live && len(r.latest.Survivors) > 0
	if r.latest.Done && !canCommitBarrier {
		r.initial.Done = true
	}
	if g, _ := v.FindGroup(id); r.latest.Done && r.latest.err == nil && r.leader == wire.NoNode {
		r.latest.err = faultInQuorum(&g, answers)
	}
}

// faultInQuorum returns an error if a group cannot elect a leader without a replica that is out of
// service.
func faultInQuorum(g *catalog.Group, answers map[wire.NodeID]ReplicaReport) (why error) {
	working := slices.Clone(g.Members.Voters)
	for _, n := range g.Members.Voters {
		if fault := answers[n].Report.Fault; fault != "" {
			working = without(working, []wire.NodeID{n})
			why = refusal("its quorum needs the replica at node %d, which does not work (%.200s): "+
				"fix that, and repeat the command", n, fault)
		}
	}
	if isMajority(working, &g.Members) {
		return nil
	}
	return why
}

// groupCandidate is nextCandidate for the survivors of a data group.
func groupCandidate(survivors []wire.NodeID, answers map[wire.NodeID]ReplicaReport) Report {
	var replicas []Report
	for _, n := range survivors {
		replicas = append(replicas, answers[n].Report)
	}
	return nextCandidate(replicas)
}

// takeStep takes the next step for one group: it orders a survivor to lead, or, once the group has
// a quorum and a leader, commits a final barrier. It ignores failed calls, because the next reports
// show what is left to do.
func (gs Groups) takeStep(ctx context.Context, r *rescue) {
	initial, latest := r.initial, r.latest
	if latest.err == nil {
		r.refusedSince = time.Time{}
	}

	switch {
	case initial.Done:
		// runRound has just found that the group is closed, or needs no barrier.
	case latest.err != nil && r.refusedSince.IsZero():
		// The new plan has begun to fail. Only note the time, because the error may pass: a node
		// that has just died still looks connected for a moment.
		r.refusedSince = time.Now()
	case latest.err != nil:
		// The new plan still fails. Give the group up once that has lasted for refusalTimeout.
		if time.Since(r.refusedSince) >= refusalTimeout {
			initial.err = latest.err
		}
	case latest.Done && r.leader != wire.NoNode:
		// Commit the barrier. A replica stores its commit index only along with a write. Without
		// one more entry, a crash could make the survivors forget that the change of membership is
		// committed. They would return to the joint membership of old and new voters, which needs
		// the votes of the removed nodes.
		_, err := barrierService.Call(ctx, gs.At, r.leader, initial.Group)
		initial.Done = err == nil
	case latest.Done:
		// The group has its quorum. Wait for a leader.
	case !r.initialPlanFits():
		initial.err = refusal("its replicas have changed since they were compared with the backup: repeat the command")
	default:
		gs.orderToLead(ctx, r)
	}
}

// orderToLead orders the best survivor to lead. In a keyspace or a group of kv, its term begins
// with a command that raises the revision above those that were lost.
func (gs Groups) orderToLead(ctx context.Context, r *rescue) {
	order := GroupOrder{Group: r.initial.Group, Survivors: r.latest.Survivors, For: r.candidate.LogEnd()}
	service := leadGroupService
	switch {
	case r.initial.Keyspace != "":
		order.First = FirstOfKeyspace(r.initial.Backup.Revision, time.Now())
	case r.initial.ownMachine:
		service = leadOwnGroupService
	default:
		order.First = FirstOfKV(time.Now())
	}
	_, _ = service.Call(ctx, gs.At, r.candidate.Node, order)
}

// initialPlanFits reports whether a new leader may still be forced on the basis of r.initial, the
// plan that was compared with the backup.
func (r *rescue) initialPlanFits() bool {
	initial, latest := r.initial, r.latest
	if initial.From != ops.FromSurvivor || latest.Source == wire.NoNode {
		return false
	}
	// The best log must be as long as planned, or end in a later term.
	return latest.KeptUpTo >= initial.KeptUpTo || latest.remains.LastTerm > initial.remains.LastTerm
}
