package disaster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/testutil/crashpoint"
	"flotilla/raft/wire"
)

// run is one call of Recover. The embedded Result begins as the plan, and is updated as carryOut
// executes it. Result.Done is only about group 0, and each entry of Result.Groups has a Done of
// its own.
//
// A restriction is a revocation, or another limit on access, that the backup has and the recovered
// catalog has lost. The recovery repeats restrictions before it brings back any data group.
type run struct {
	Result
	cluster Cluster
	request Request
	// lost names the lost nodes. Its WithQuorum lets the recovery go on although group 0 has its
	// quorum. Nodes of version 0.4 do not know that field and can recover only group 0, so
	// WithQuorum is false exactly when the nodes run that version.
	lost ops.LostNodes
	// needsLevel says that a keyspace waits for the upgrade to be finalized.
	needsLevel bool
	// restricts says that the latest plan has found a restriction to repeat.
	restricts bool
	// failureNote is the position in Notes of BackupPlan.Failure, counted from 1, or 0.
	failureNote int
	// drained are the survivors whose drain must end, because they have to take replicas again.
	drained []wire.NodeID
}

// Recover brings back group 0 and every other group that has no quorum without the nodes q.Gone, or
// with q.DryRun only plans that.
//
// An *IncompleteError comes with a valid Result. A *BegunError says that a step has failed after
// the first change. Any other error is a refusal or that of q.Confirm, and nothing has changed. In
// every case the call may be repeated.
func Recover(ctx context.Context, c Cluster, q Request) (Result, error) {
	q.Timeout = cmp.Or(q.Timeout, time.Minute)
	r := &run{
		cluster: c,
		request: q,
		lost:    ops.LostNodes{Nodes: slices.Compact(slices.Sorted(slices.Values(q.Gone))), WithQuorum: true},
	}
	if err := r.plan(ctx); err != nil || q.DryRun {
		return r.Result, err
	}

	if err := r.checkReadable(); err != nil {
		return r.Result, err
	}
	if r.changesSomething() && q.Confirm != nil {
		if err := q.Confirm(&r.Result); err != nil {
			return r.Result, err
		}
	}

	err := r.carryOut(ctx)
	if _, incomplete := errors.AsType[*IncompleteError](err); err != nil && !incomplete {
		err = &BegunError{err}
	}
	return r.Result, err
}

// changesSomething reports whether the plan needs the operator's consent. A repeated restriction
// does, because it may undo what the operator has allowed since the last run.
func (r *run) changesSomething() bool {
	return !r.Done || r.needsLevel || r.restricts ||
		slices.ContainsFunc(r.Groups, func(g ops.GroupRecovery) bool { return g.Problem == "" })
}

func (r *run) bounded(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, r.request.Timeout, protocol.NoAnswer(r.request.Timeout))
}

// note adds the notes that the result does not have yet. The second plan repeats those of
// the first.
func (r *run) note(notes ...string) {
	for _, n := range notes {
		if !slices.Contains(r.Notes, n) {
			r.Notes = append(r.Notes, n)
		}
	}
}

// noteFailure replaces the note on the failure of an earlier plan. An empty text only removes it.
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

// carryOut executes the plan: it recovers group 0, finalizes the upgrade if necessary, repeats the
// restrictions that only the backup has, and then recovers the other groups.
func (r *run) carryOut(ctx context.Context) error {
	if !r.Done {
		if err := r.recoverCatalog(ctx); err != nil {
			return err
		}
	}

	crashpoint.Here(crashpoint.RecoverCatalog)
	if !r.lost.WithQuorum {
		return r.incomplete()
	}
	if r.needsLevel {
		// Go on after a failure. Groups of kv do not need the new level, and the nodes refuse to
		// recover the keyspaces without it.
		if err := r.finalize(ctx); err != nil {
			r.note("finalizing the upgrade has failed: " + err.Error())
		}
	}

	r.undrain(ctx)
	backup := r.request.Backup
	var restrictErr error
	if backup != nil {
		var notes []string
		notes, restrictErr = backup.Restrict(ctx)
		if restrictErr == nil {
			r.noteFailure("")
		}
		r.note(notes...)
	}

	r.recoverGroups(ctx)
	crashpoint.Here(crashpoint.RecoverGroups)
	if err := cmp.Or(context.Cause(ctx), r.incomplete(), restrictErr); err != nil || backup == nil {
		return err
	}
	notes, err := backup.Finish(ctx)
	r.note(notes...)
	return err
}

// recoverCatalog shuts the lost nodes out and removes them. It then plans the groups again, because
// the first plan may be outdated. Only at this point has group 0 applied the end of its log, and
// only from here on do the survivors ignore what the lost nodes still ship to the backup.
func (r *run) recoverCatalog(ctx context.Context) error {
	done, err := call(ctx, r, ops.Recover, r.lost)
	if err != nil {
		return err
	}
	done.Source = r.Source
	done.Finalizes = r.Finalizes
	done.KeptQuorum = r.KeptQuorum && done.KeptQuorum
	r.Recovery = done
	if !r.lost.WithQuorum {
		r.leaveGroups()
		return nil
	}
	if err := r.planGroups(ctx); err != nil {
		return err
	}
	return r.checkReadable()
}

// finalize raises the upgrade level. If group 0 has kept its quorum, it then repeats the recovery:
// only at the new level can the catalog list the lost nodes, so that nodes which join later refuse
// them too.
func (r *run) finalize(ctx context.Context) error {
	_, err := call(ctx, r, ops.FinalizeUpgrade, ops.None{})
	if err == nil && r.KeptQuorum && len(r.lost.Nodes) > 0 {
		_, err = call(ctx, r, ops.Recover, r.lost)
	}
	return err
}

// undrain ends the drains that the plan has named. If that fails, so do the groups that need it,
// and the others go on.
func (r *run) undrain(ctx context.Context) {
	ctx, cancel := r.bounded(ctx)
	defer cancel()
	for _, id := range r.drained {
		if err := r.cluster.UndrainNode(ctx, id); err != nil {
			r.note(fmt.Sprintf("ending the drain of node %d has failed: %v", id, err))
		}
	}
}

// recoverGroups brings all groups back side by side. Each ends with Done or with a Problem.
func (r *run) recoverGroups(ctx context.Context) {
	inPlace := r.from(ops.FromSurvivor)
	restored := r.from(ops.FromBackup)
	emptied := r.from(ops.FromEmpty)
	var running sync.WaitGroup
	for batch := range slices.Chunk(inPlace, ops.MaxGroupsPerRequest) {
		running.Go(func() { r.rescue(ctx, batch) })
	}

	running.Go(func() {
		for _, g := range emptied {
			reply, err := r.recoverGroup(ctx, g)
			g.Done, g.Successor = err == nil, reply.Successor
			if err != nil {
				g.Problem = err.Error()
			}
		}
	})
	if len(restored) > 0 {
		r.note(r.request.Backup.Restore(ctx, restored)...)
	}

	running.Wait()

	// Count the recovered groups as serving. WithoutQuorum lists groups without a quorum, and
	// MoreWithoutQuorum counts those that did not fit into that list.
	back := map[wire.GroupID]bool{}
	for _, g := range r.Groups {
		back[g.Group] = g.Done
	}

	before := len(r.WithoutQuorum)
	r.WithoutQuorum = slices.DeleteFunc(r.WithoutQuorum, func(g ops.GroupWithoutQuorum) bool {
		return back[g.ID]
	})
	if len(r.WithoutQuorum) == 0 {
		r.WithoutQuorum = nil
	}

	r.Serving += uint64(before - len(r.WithoutQuorum))
	if r.incomplete() == nil {
		r.Serving = r.Serving + r.MoreWithoutQuorum
		r.MoreWithoutQuorum = 0
	}
}

// rescue asks the survivors to recover groups in place, which means from their surviving replicas.
// It repeats the request until every group is Done or has a Problem. It gives up after a whole
// timeout in which no group has finished and the node's listing of the backup has not advanced.
func (r *run) rescue(ctx context.Context, groups []*ops.GroupRecovery) {
	waiting := map[wire.GroupID]*ops.GroupRecovery{}
	for _, g := range groups {
		waiting[g.Group] = g
	}

	problem := "its recovery has begun, and goes on when you repeat the command"
	for lastProgress := time.Now(); len(waiting) > 0 && time.Since(lastProgress) < r.request.Timeout; {
		q := ops.LostGroups{WithoutBackup: r.request.WithoutBackup}
		for id := range waiting {
			q.Groups = append(q.Groups, id)
		}

		slices.Sort(q.Groups)
		var reply ops.GroupPlans
		err := whileListing(ctx, r.request.Timeout, func() (_ uint64, err error) {
			reply, err = call(ctx, r, ops.RecoverGroups, q)
			// The node does not wait for its listing of the backup, so neither do we.
			if q.WithoutBackup {
				return 0, err
			}
			if reply.Listed > 0 {
				lastProgress = time.Now()
			}
			return reply.Listed, err
		})
		if err != nil {
			problem = fmt.Sprintf("%s (%v)", problem, err)
			break
		}

		for _, latest := range reply.Groups {
			if g := waiting[latest.Group]; g != nil {
				g.Done = latest.Done
				g.Problem = latest.Problem
				g.NewIncarnation = g.NewIncarnation || latest.NewIncarnation
				if g.Done || g.Problem != "" {
					delete(waiting, latest.Group)
					lastProgress = time.Now()
				}
			}
		}
	}
	for _, g := range waiting {
		g.Problem = problem
	}
}

func (r *run) incomplete() error {
	left := slices.DeleteFunc(slices.Clone(r.Groups), func(g ops.GroupRecovery) bool {
		return g.Done
	})
	if len(left) == 0 {
		return nil
	}
	return &IncompleteError{left}
}
