package recovery

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"flotilla/internal/admin/ops"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// roundTimeout bounds the orders and barriers of one round, so that slow groups delay the next
// steps of the others only so long.
const roundTimeout = time.Second

// Recover recovers those of q.Groups in place that come from a survivor, side by side. The lost
// nodes must be removed, and the catalog of d.At should be current. It returns shortly before ctx
// ends: a group that is neither Done nor has a Problem needs another call, at any survivor.
//
// It plans again, so that a group whose backup is newer than its survivors is recovered only with
// q.WithoutBackup.
func (d Groups) Recover(ctx context.Context, q ops.LostGroups) (ops.GroupPlans, error) {
	plans, reply, err := d.recover(ctx, q)
	for _, p := range plans {
		reply.Groups = append(reply.Groups, p.result())
	}
	return reply, err
}

// RecoverOne carries out the plan of PlanOne, if that comes from a survivor.
func (d Groups) RecoverOne(ctx context.Context, id wire.GroupID) (ops.GroupRecovery, error) {
	plans, _, err := d.recover(ctx, ops.LostGroups{Groups: []wire.GroupID{id}, WithoutBackup: true})
	if err != nil {
		return ops.GroupRecovery{}, inGroup(id, err)
	}
	p := plans[0]
	if p.err == nil && !p.Done {
		p.err = &wire.Error{
			Code:   wire.CodeUnknownOutcome,
			Detail: "the recovery has begun, and goes on when you repeat the command",
		}
	}
	return p.GroupRecovery, inGroup(id, p.err)
}

func (d Groups) recover(ctx context.Context, q ops.LostGroups) ([]*groupPlan, ops.GroupPlans, error) {
	q.Groups, q.Gone = union(q.Groups), nil
	if len(q.Groups) > ops.MaxGroupsPerRequest {
		return nil, ops.GroupPlans{}, &wire.Error{
			Code:   wire.CodeBadRequest,
			Detail: fmt.Sprintf("name at most %d groups at once", ops.MaxGroupsPerRequest),
		}
	}
	if end, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Until(end)*9/10)
		defer cancel()
	}

	plans, reply, err := d.plan(ctx, q)
	if err != nil {
		return nil, reply, err
	}

	reply.OnlyInBackup = nil
	d.protectBackup(ctx, plans, q.WithoutBackup, reply.BackupError)
	var rescues []*rescue
	for _, p := range plans {
		// an earlier call may have ended before the barrier
		if p.err == nil && (p.From == ops.FromSurvivor || p.Done) {
			p.Done, rescues = false, append(rescues, &rescue{plan: p})
		}
	}

	for len(rescues) > 0 {
		d.runRound(ctx, rescues)
		rescues = slices.DeleteFunc(rescues, func(r *rescue) bool {
			return r.plan.Done || r.plan.err != nil
		})
		if len(rescues) > 0 && syncutil.Sleep(ctx, stepInterval) != nil {
			break
		}
	}
	return plans, reply, nil
}

// protectBackup gives an error to each plan that would lose what the backup has, or bury it there.
func (d Groups) protectBackup(ctx context.Context, plans []*groupPlan, withoutBackup bool, unreadable string) {
	var prepared, newLife bool
	var failed error
	for _, p := range plans {
		switch {
		case p.From == ops.FromBackup:
			p.err = refusal("the backup has more than the survivors, or they cannot go on: repeat the command")
		case p.From == ops.FromEmpty:
			p.err = refusal("no replica is left: repeat the command with --accept-empty")
		case p.From != ops.FromSurvivor:
		case unreadable != "" && !withoutBackup:
			p.err = refusal("the backup cannot be read (%.200s): fix that and repeat the command, or add --without-backup",
				unreadable)
		case d.PrepareBackup == nil,
			d.CompareBackup != nil && unreadable == "" && (!p.Backup.Ahead || p.Backup.Earlier):
		default:
			if !prepared { // one new life serves all groups, and one failure would be that of all
				newLife, failed = d.PrepareBackup(ctx, p.Group, p.KeptUpTo)
				prepared = newLife || failed != nil
			}
			p.NewIncarnation = newLife
			if failed != nil {
				p.err = failed
			}
		}
	}
}

// rescue is the recovery of one group within one call.
type rescue struct {
	plan *groupPlan
	// step and leader are from the last reports.
	step   *groupPlan
	leader wire.NodeID
	// refusedSince is zero unless the last step was a refusal.
	refusedSince time.Time
}

// runRound asks the survivors about all groups at once, and takes the next step of each.
func (d Groups) runRound(ctx context.Context, rescues []*rescue) {
	// those that hang are not always first
	rand.Shuffle(len(rescues), func(i, j int) { rescues[i], rescues[j] = rescues[j], rescues[i] })
	ids := make([]wire.GroupID, len(rescues))
	for i, r := range rescues {
		ids[i] = r.plan.Group
	}

	v := d.At.View()
	nodes := remainingNodes(v, nil)
	for i, answers := range askReplicas(ctx, d.At, nodes, replicasRequest{Groups: ids}) {
		r := rescues[i]
		r.step = planGroup(v, ids[i], nodes, answers)
		r.leader = wire.NoNode
		for n, a := range answers {
			if a.Report.Leads {
				r.leader = n
			}
			r.plan.Done = r.plan.Done || a.Closed
		}
		// deleted: nothing is left to commit
		if _, live := v.FindGroup(ids[i]); r.step.Done && (!live || len(r.step.Survivors) == 0) {
			r.plan.Done = true
		}
	}

	if ctx.Err() != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, roundTimeout)
	defer cancel()
	sideBySide(rescues, func(r *rescue) { d.takeStep(ctx, r) })
}

// takeStep returns no error: the next reports show what a failed call has left undone.
func (d Groups) takeStep(ctx context.Context, r *rescue) {
	p, step := r.plan, r.step
	if step.err == nil {
		r.refusedSince = time.Time{}
	}

	switch {
	case p.Done:
	case step.err != nil && r.refusedSince.IsZero():
		r.refusedSince = time.Now()
	case step.err != nil:
		if time.Since(r.refusedSince) >= refusalTimeout {
			p.err = step.err
		}
	case step.Done && r.leader != wire.NoNode:
		// A replica stores its commit index only along with a write. Without one more entry, a
		// crash could take the survivors back to the joint membership, which needs the votes of the
		// removed nodes.
		_, err := barrierService.Call(ctx, d.At, r.leader, p.Group)
		p.Done = err == nil
	case step.Done:
	case p.From != ops.FromSurvivor ||
		step.Source == wire.NoNode ||
		step.KeptUpTo < p.KeptUpTo && step.remains.LastTerm <= p.remains.LastTerm:
		p.err = refusal("its replicas have changed since they were compared with the backup: repeat the command")
	default:
		order := GroupOrder{p.Group, step.Survivors, d.FirstOfKV}
		if p.Keyspace != "" {
			order.First = FirstOfKeyspace(p.Backup.Revision, time.Now())
		}
		_, _ = leadGroupService.Call(ctx, d.At, step.Source, order)
	}
}
