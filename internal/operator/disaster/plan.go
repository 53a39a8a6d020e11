package disaster

import (
	"context"
	"fmt"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/saved"
	"flotilla/raft/wire"
)

// This file makes the plan of a recovery, which brings a cluster back after it has permanently lost
// the nodes r.lostRequest.Nodes. The remaining nodes are the survivors. A run r is one such
// recovery, and r.request has the operator's options. The plan is stored in the Result that r
// embeds:
//
//   - r.Recovery is the plan for group 0. r.Done says that group 0 needs nothing more.
//   - r.Groups has an entry for each data group that must be recovered. Its From says from where:
//     the survivors, the backup, or nowhere. Its Problem, if not empty, says why that is
//     impossible. Its Done says that the group is back.
//   - r.Finalizes says that the cluster's upgrade level rises to level.MinServing (minlevel.go).
//   - r.note adds a remark for the operator.
//
// The nodes compute most of the plan. The functions here ask for it and complete it.

// call sends an administrative command to the cluster, with the timeout for one request.
func call[Request, Reply any](ctx context.Context, r *run, op ops.Command[Request, Reply], q Request) (Reply, error) {
	ctx, cancel := r.withRequestTimeout(ctx)
	defer cancel()
	return op.Call(ctx, r.cluster, q)
}

// plan fills r's Result with what the recovery would do. It changes nothing in the cluster.
func (r *run) plan(ctx context.Context) (err error) {
	if err := r.locateBackup(ctx); err != nil {
		return err
	}
	if len(r.lostRequest.Nodes)+len(r.lostRequest.Disks) == 0 {
		// Nothing is to be given up, so group 0 needs no recovery. Data groups may still need one.
		r.Done, r.KeptQuorum = true, true
	} else {
		r.Recovery, err = call(ctx, r, ops.PlanRecovery, r.lostRequest)
	}
	if err != nil {
		return err
	}
	upgrade, err := r.readUpgrade(ctx)
	if err != nil {
		return err
	}
	if err := r.planGroups(ctx); err != nil {
		return err
	}
	r.planMinLevel(upgrade)
	return nil
}

// planGroups asks a node for all pages of the plan for the data groups, and sets r.Groups. It then
// checks that the groups which are to come from the backup can be restored.
func (r *run) planGroups(ctx context.Context) error {
	var groups []ops.GroupRecovery
	r.BackupError = ""
	q := ops.LostGroups{Gone: r.lostRequest.Nodes, WithoutBackup: r.request.WithoutBackup, From: r.location}
	for {
		if !r.Done {
			q.Disks = r.LostDisks // once group 0 is done, the catalog lists their replicas as lost
		}
		var page ops.GroupPlans
		err := saved.WhileListing(ctx, r.request.Timeout, func() (_ uint64, err error) {
			page, err = call(ctx, r, ops.PlanGroups, q)
			return page.Listed, err
		})
		if err != nil {
			return err
		}

		groups = append(groups, page.Groups...)
		// These are keyspaces that the backup has and the recovered catalog has lost.
		for _, g := range page.OnlyInBackup {
			g.From = ops.FromBackup
			if r.request.WithoutBackup {
				r.note(fmt.Sprintf("only the backup knows %s, which stays there", g.Name()))
			} else {
				groups = append(groups, g)
			}
		}
		if page.BackupError != "" {
			r.BackupError = page.BackupError
		}

		q.After = page.Next
		if page.Next == 0 {
			break
		}
	}

	r.Groups = groups
	if err := r.requireOldMachinesOff(ctx); err != nil {
		return err
	}
	if err := r.checkBackup(ctx); err != nil {
		return err
	}

	for i := range r.Groups {
		g := &r.Groups[i]
		if g.From == ops.FromEmpty && g.Problem == "" && !r.request.AcceptEmpty {
			g.Problem = "no replica is left of this group: --accept-empty replaces it by an empty one"
		}
	}
	r.note(r.passedOverNotes()...)
	return r.planUndrain(ctx)
}

// planUndrain handles the case that groups have to be created anew, but no survivor is active. A
// node that is draining or leaving takes no new replicas, so the groups would have nowhere to go.
// planUndrain then lists those survivors in r.toUndrain, so that the recovery makes them active
// again.
func (r *run) planUndrain(ctx context.Context) error {
	r.toUndrain = nil
	if len(r.pendingFrom(ops.FromBackup))+len(r.pendingFrom(ops.FromEmpty)) == 0 {
		return nil
	}

	ctx, cancel := r.withRequestTimeout(ctx)
	defer cancel()
	st, err := r.cluster.Status(ctx)
	if err != nil {
		return err
	}

	var drained []wire.NodeID
	for _, n := range st.Nodes {
		switch {
		case slices.Contains(r.lostRequest.Nodes, n.ID):
			// A lost node is no survivor.
		case n.State == catalog.NodeActive.String():
			return nil
		case n.State == catalog.NodeDraining.String(), n.State == catalog.NodeLeaving.String():
			drained = append(drained, n.ID)
		}
	}

	r.toUndrain = drained
	for _, id := range drained {
		r.note(
			fmt.Sprintf("the drain or removal of node %d ends, because no other survivor takes the replicas of the groups that are rebuilt",
				id),
		)
	}
	return nil
}

// checkBackup has r.request.Backup verify that it can restore the groups that are planned to come
// from the backup. Check sets Problem in those that it cannot restore. It sets Done in those that
// need nothing, which are then dropped from the plan.
func (r *run) checkBackup(ctx context.Context) error {
	groups := r.pendingFrom(ops.FromBackup)
	if r.request.Backup == nil {
		for _, g := range groups {
			g.Problem = "the backup has more than the survivors, but is not available here: restore it from the backup, or accept the loss with --without-backup"
		}
		return nil
	}
	plan, err := r.request.Backup.Check(ctx, groups)
	r.note(plan.Notes...)
	r.noteFailure(plan.Failure)
	r.unreadable = plan.Unreadable
	// Restricts says that the backup has a limit on access, such as a revocation, which the catalog
	// has lost and the recovery must repeat.
	r.hasRestrictions = plan.Restricts
	r.Groups = slices.DeleteFunc(r.Groups, func(g ops.GroupRecovery) bool { return g.Done })
	r.announceRaises()
	return err
}

// pendingFrom returns the groups that are still to be recovered from source and have no Problem.
// source is a constant such as ops.FromBackup.
func (r *run) pendingFrom(source string) (groups []*ops.GroupRecovery) {
	for i := range r.Groups {
		if g := &r.Groups[i]; g.From == source && !g.Done && g.Problem == "" {
			groups = append(groups, g)
		}
	}
	return groups
}
