package disaster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/saved"
	"flotilla/internal/sys/crashpoint"
	"flotilla/raft/wire"
)

// run is one call of Recover, which brings a cluster back after it has lost nodes permanently. The
// remaining nodes are the survivors. A run first makes a plan, has the operator confirm it, and
// then carries it out:
//  1. recoverCatalog gives group 0 a quorum among the survivors, and removes the lost nodes.
//  2. reachMinLevel takes a cluster that is below level.MinServing to that level.
//  3. Backup.Restrict repeats restrictions. A restriction is a revocation, or another limit on
//     access, that the backup has and the recovered catalog has lost. A group that may still lack
//     one afterwards is held back.
//  4. raiseRevisions takes keyspaces that have kept their quorum past a lost successor's revisions.
//  5. recoverGroups brings back each data group: from its surviving replicas ("in place"), from the
//     backup, or as a new, empty group.
//
// The embedded Result begins as the plan, and is updated as carryOut executes it. Result.Done is
// only about group 0, and each entry of Result.Groups has a Done of its own. Result.KeptQuorum says
// that group 0 never lost its quorum.
type run struct {
	Result
	cluster Cluster
	request Request
	// lostRequest names the lost nodes. Its field WithQuorum asks the nodes to go on with the
	// recovery even if group 0 still has its quorum.
	lostRequest ops.LostNodes
	// location is the result of Backup.Locate, which every request about the backup carries.
	location ops.BackupLocation
	// mustReachMinLevel says that the cluster is below level.MinServing, and rises after group 0 is
	// back.
	mustReachMinLevel bool
	// hasRestrictions says that the latest plan has found a restriction to repeat.
	hasRestrictions bool
	// unreadable is BackupPlan.Unreadable of the latest plan.
	unreadable error
	// mayLackDirectories says that nodes refuse each other's data directories as replaced.
	mayLackDirectories bool
	// failureNote is the position in Notes, counted from 1, of the note which says that the
	// restrictions could not be compared (BackupPlan.Failure). It is 0 if there is none.
	failureNote int
	// toUndrain lists the survivors that are being drained of their replicas. Their drain must end,
	// because they have to take replicas again.
	toUndrain []wire.NodeID
}

// Recover brings back group 0, and every other group that has no quorum once the nodes q.Gone are
// removed, and the directories of q.LostDisks are given up. With q.DryRun it only returns the
// plan, and the error with which that plan would be refused.
//
// An *IncompleteError comes with the outcome, and a *RefusedPlanError with the plan. A *BegunError
// says that a step has failed after the first change. A *RefusedPlanError, any other refusal, and
// an error of q.Confirm mean that nothing has changed. In every case the call may be repeated.
func Recover(ctx context.Context, c *client.Client, q Request) (Result, error) {
	q.Timeout = cmp.Or(q.Timeout, time.Minute)
	c = c.Shunning(q.lostNodes())
	r := &run{
		cluster:     c,
		request:     q,
		lostRequest: ops.LostNodes{Nodes: sortedSet(q.Gone), Disks: sortedSet(q.LostDisks), WithQuorum: true},
	}
	if q.Intercept != nil {
		r.cluster = q.Intercept(c)
	}
	if q.Backup != nil {
		q.Backup.Begin(q)
	}

	if err := r.planGuarded(ctx); err != nil {
		return r.Result, err
	}
	// These refusals come after the check of the heartbeat, although that takes a while. They
	// advise --without-backup, which skips it.
	if err := cmp.Or(r.checkOwnMachines(), r.unreadable, r.checkReadable(), r.checkStalled(ctx)); err != nil {
		return r.Result, &RefusedPlanError{err}
	}
	if q.DryRun {
		return r.Result, nil
	}

	if r.changesSomething() {
		if err := r.confirm(ctx); err != nil {
			return r.Result, err
		}
	}

	err := r.carryOut(ctx)
	if _, incomplete := errors.AsType[*IncompleteError](err); err != nil && !incomplete {
		// The error may be the refusal of a later step, which would say that nothing has changed.
		ops.NoteChange(ctx)
		err = &BegunError{err}
	}
	return r.Result, err
}

func sortedSet(ids []wire.NodeID) []wire.NodeID {
	return slices.Compact(slices.Sorted(slices.Values(ids)))
}

// confirm gets the operator's consent to the plan, and then makes sure that the plan still holds.
func (r *run) confirm(ctx context.Context) error {
	if r.request.Confirm != nil {
		if err := r.request.Confirm(&r.Result); err != nil {
			return err
		}
	}
	return r.checkStillGone(ctx)
}

// changesSomething reports whether the plan changes the cluster, and so needs the operator's
// consent.
func (r *run) changesSomething() bool { return !r.Done || r.changesMoreThanGroup0() }

// changesMoreThanGroup0 reports whether the plan repeats a restriction, raises a revision, or has a
// data group that can be recovered. A restriction counts because it may undo what the operator has
// allowed since the last run.
func (r *run) changesMoreThanGroup0() bool {
	return r.hasRestrictions || len(r.keptButReplaced()) > 0 ||
		slices.ContainsFunc(r.Groups, func(g ops.GroupRecovery) bool { return g.Problem == "" })
}

func (r *run) withRequestTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, r.request.Timeout, protocol.NoAnswer(r.request.Timeout))
}

// note adds notes for the operator to the result. It skips duplicates, because the groups are
// planned a second time after group 0 is back, which yields many of the same notes.
func (r *run) note(notes ...string) {
	for _, n := range notes {
		if !slices.Contains(r.Notes, n) {
			r.Notes = append(r.Notes, n)
		}
	}
}

// noteFailure replaces the note at r.failureNote with text. An empty text only removes that note.
func (r *run) noteFailure(text string) {
	if r.failureNote != 0 {
		r.Notes = slices.Delete(r.Notes, r.failureNote-1, r.failureNote)
		r.failureNote = 0
	}
	if text != "" {
		r.Notes = append(r.Notes, text)
		r.failureNote = len(r.Notes)
	}
}

// carryOut executes the plan: it recovers group 0, reaches the minimum serving level if necessary,
// repeats the restrictions that only the backup has, and then recovers the other groups.
func (r *run) carryOut(ctx context.Context) error {
	if !r.Done || r.mustReachMinLevel {
		if err := r.recoverCatalog(ctx); err != nil {
			return err
		}
	}

	crashpoint.Here(crashpoint.RecoverCatalog)
	r.undrain(ctx)
	backup := r.request.Backup
	var restrictErr error
	if backup != nil {
		restrictErr = r.restrict(ctx)
	}

	raiseErr := r.raiseRevisions(ctx)
	r.keepPassedOver(ctx)
	if restrictErr != nil {
		backup.HoldBack(slices.Concat(
			r.pendingFrom(ops.FromSurvivor), r.pendingFrom(ops.FromBackup), r.pendingFrom(ops.FromEmpty),
		))
	}
	r.recoverGroups(ctx)
	r.repeatInterrupted(ctx)
	crashpoint.Here(crashpoint.RecoverGroups)
	if err := cmp.Or(context.Cause(ctx), r.incompleteError(), restrictErr, raiseErr); err != nil || backup == nil {
		return err
	}
	notes, err := backup.Finish(ctx)
	r.note(notes...)
	return err
}

// recoverCatalog recovers group 0, and takes the cluster to the minimum serving level. It then
// plans the data groups again, because the first plan may be outdated for three reasons. Group 0
// has only now applied the end of its log. The rise converts the keyspaces that have lost their
// name. And until now, a lost node that was still running could add to the backup, which the
// survivors ignore from here on.
func (r *run) recoverCatalog(ctx context.Context) error {
	if !r.Done {
		if err := r.removeLost(ctx); err != nil {
			return err
		}
	}
	if r.mustReachMinLevel {
		r.reachMinLevel(ctx)
	}
	if err := r.planGroups(ctx); err != nil {
		return err
	}
	return r.checkReadable()
}

// removeLost makes the survivors refuse the lost nodes, and removes those from the cluster.
func (r *run) removeLost(ctx context.Context) error {
	reply, err := call(ctx, r, ops.Recover, r.lostRequest)
	if err != nil {
		return err
	}
	// The reply replaces the plan for group 0, except for the facts that planning has established.
	reply.Source = r.Source
	reply.LostDisks = r.LostDisks
	reply.Finalizes = r.Finalizes
	reply.KeptQuorum = r.KeptQuorum && reply.KeptQuorum
	r.Recovery = reply
	return nil
}

// undrain ends the drains of the nodes in r.toUndrain. A failure is only noted. The recovery then
// fails for the groups that need such a node, and goes on for the others.
func (r *run) undrain(ctx context.Context) {
	ctx, cancel := r.withRequestTimeout(ctx)
	defer cancel()
	for _, id := range r.toUndrain {
		if err := r.cluster.UndrainNode(ctx, id); err != nil {
			r.note(fmt.Sprintf("ending the drain of node %d has failed: %v", id, err))
		}
	}
}

// recoverGroups recovers all data groups, from the three sources concurrently. Afterwards each
// group has either Done or Problem set.
func (r *run) recoverGroups(ctx context.Context) {
	inPlace := r.pendingFrom(ops.FromSurvivor)
	restored := r.pendingFrom(ops.FromBackup)
	emptied := r.pendingFrom(ops.FromEmpty)
	var running sync.WaitGroup
	for batch := range slices.Chunk(inPlace, ops.MaxGroupsPerRequest) {
		running.Go(func() { r.recoverInPlace(ctx, batch) })
	}

	running.Go(func() {
		for _, g := range emptied {
			r.replaceByEmpty(ctx, g)
		}
	})
	if len(restored) > 0 {
		r.note(r.request.Backup.Restore(ctx, restored)...)
	}

	running.Wait()
	r.countRecovered()
}

// countRecovered moves the recovered groups from r.WithoutQuorum to the count r.Serving.
// MoreWithoutQuorum counts the groups that did not fit into that list.
func (r *run) countRecovered() {
	recovered := map[wire.GroupID]bool{}
	for _, g := range r.Groups {
		recovered[g.Group] = g.Done
	}

	before := len(r.WithoutQuorum)
	r.WithoutQuorum = slices.DeleteFunc(r.WithoutQuorum, func(g ops.GroupWithoutQuorum) bool {
		return recovered[g.ID]
	})
	if len(r.WithoutQuorum) == 0 {
		r.WithoutQuorum = nil
	}

	r.Serving += uint64(before - len(r.WithoutQuorum))
	if r.incompleteError() == nil {
		r.Serving = r.Serving + r.MoreWithoutQuorum
		r.MoreWithoutQuorum = 0
	}
}

// recoverInPlace asks the survivors to recover groups from their surviving replicas. It repeats the
// request until every group is Done or has a Problem. It gives up after a whole timeout in which no
// group has finished and the node's listing of the backup has not advanced.
func (r *run) recoverInPlace(ctx context.Context, groups []*ops.GroupRecovery) {
	ops.RecoverInPlace(groups, r.request.Timeout, func(ids []wire.GroupID) (reply ops.GroupPlans, listed bool, err error) {
		q := ops.LostGroups{Groups: ids, WithoutBackup: r.request.WithoutBackup, From: r.location}
		// The node lists the backup first, to compare it with the survivors. Until it has finished,
		// reply.Listed is the number of objects listed so far, and WhileListing repeats the
		// request.
		err = saved.WhileListing(ctx, r.request.Timeout, func() (_ uint64, err error) {
			reply, err = call(ctx, r, ops.RecoverGroups, q)
			// With WithoutBackup the node recovers the groups without waiting for its listing of
			// the backup. Returning 0 tells WhileListing not to wait either.
			if q.WithoutBackup {
				return 0, err
			}
			listed = listed || reply.Listed > 0
			return reply.Listed, err
		})
		return reply, listed, err
	})
}

// replaceByEmpty has a group without a replica replaced by an empty one.
func (r *run) replaceByEmpty(ctx context.Context, g *ops.GroupRecovery) {
	q := ops.LostGroup{Group: g.Group, AcceptEmpty: true}
	reply, err := call(ctx, r, ops.RecoverGroup, q)
	// A node of version 0.10 cannot read AcceptLoss, so it is sent only after a refusal.
	if r.request.AcceptLoss && wire.CodeOf(err) == wire.CodeUnsafe {
		q.AcceptLoss = true
		reply, err = call(ctx, r, ops.RecoverGroup, q)
	}
	g.Done, g.Successor = err == nil, reply.Successor
	if err != nil {
		g.Problem = err.Error()
	}
}

// incompleteError returns an *IncompleteError with the data groups that are not Done, or nil if all
// are.
func (r *run) incompleteError() error {
	left := slices.DeleteFunc(slices.Clone(r.Groups), func(g ops.GroupRecovery) bool {
		return g.Done
	})
	if len(left) == 0 {
		return nil
	}
	return &IncompleteError{left}
}
