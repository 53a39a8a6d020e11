package server

import (
	"context"
	"fmt"

	"flotilla/internal/admin/ops"
	"flotilla/internal/host/cluster/catalogsync"
	"flotilla/internal/host/recovery"
	"flotilla/internal/host/steward"
	"flotilla/internal/inside"
	"flotilla/raft/wire"
	"flotilla/server/internal/kvgroup"
)

// This file has the handlers of the requests for a recovery, which makes a cluster go on without
// nodes that are lost permanently. The operator's command first recovers group 0, and then the data
// groups. For each step there is a request that only makes a plan, and one that carries it out:
//
//	group 0      planRecovery  recoverCatalog
//	data groups  planGroups    recoverGroups, or recoverGroup for one that is replaced by an empty one
//
// Package recovery does the work. In all functions, t is the request that is being served, and
// t.host() is the node that serves it.

// groupRecovery returns the recovery.Groups with which this node plans and directs the recovery of
// data groups that have lost their quorum. It compares them with the backup at place.
func (t *task) groupRecovery(place ops.BackupLocation) recovery.Groups {
	groups := recovery.Groups{At: t.host()}
	// While the node starts, it is not known whether there is a backup, so both functions fail.
	backup, starting := t.backup()
	if backup == nil && starting == nil {
		return groups
	}
	groups.CompareBackup = func(ctx context.Context, remains []ops.Remains) (ops.BackupComparison, error) {
		if starting != nil {
			return ops.BackupComparison{}, starting
		}
		return backup.Compare(ctx, place, remains)
	}
	groups.PrepareBackup = func(ctx context.Context, id wire.GroupID, keptUpTo wire.Index) (newTimeline bool, _ error) {
		if starting != nil {
			return false, starting
		}
		// The cluster's own location comes first. If that begins no new timeline, the backup must
		// still do so unless the operator has named that same location.
		newTimeline, err := backup.PrepareRecovery(ctx, ops.BackupLocation{}, id, keptUpTo)
		if newTimeline || err != nil || !place.IsNamed() {
			return newTimeline, err
		}
		return backup.PrepareRecovery(ctx, place, id, keptUpTo)
	}
	return groups
}

// catchUp brings the local catalog up to date. It needs a leader of group 0.
func (t *task) catchUp(ctx context.Context) error {
	return inside.CatchUp(ctx, t.host().Host, catalogsync.AnyReplica)
}

func planRecovery(ctx context.Context, t *task, q ops.LostNodes) (ops.Recovery, error) {
	return recovery.Plan(ctx, t.host(), q)
}

func recoverCatalog(ctx context.Context, t *task, q ops.LostNodes) (ops.Recovery, error) {
	return recovery.Run(ctx, t.host(), q)
}

// planGroups plans the recovery of the data groups. The operator's command asks for a first plan
// before group 0 is recovered, so planGroups must work without a leader of group 0. It brings the
// catalog up to date only if there is one.
func planGroups(ctx context.Context, t *task, q ops.LostGroups) (ops.GroupPlans, error) {
	if meta, _ := t.host().Replica(wire.MetadataGroup); meta.Leader != wire.NoNode {
		bounded, cancel := context.WithTimeout(ctx, reportTimeout)
		_ = t.catchUp(bounded) // Ignore a failure: the leader may be among the lost nodes.
		cancel()
	}
	return t.groupRecovery(q.From).Plan(ctx, q)
}

func recoverGroups(ctx context.Context, t *task, q ops.LostGroups) (ops.GroupPlans, error) {
	if err := t.catchUp(ctx); err != nil {
		return ops.GroupPlans{}, err
	}
	return t.groupRecovery(q.From).Recover(ctx, q)
}

// discardLost deletes a keyspace that has lost its name, and is still in the planned state. It
// succeeds if the keyspace is deleted already, so that it can be repeated.
func discardLost(ctx context.Context, t *task, planned ops.LostState) (ops.None, error) {
	if err := t.catchUp(ctx); err != nil {
		return ops.None{}, err
	}
	if t.host().View().NameOf(planned.Group) == "" {
		return ops.None{}, nil
	}
	if _, err := recovery.GuardRestore(ctx, t.host(), planned.Group, planned); err != nil {
		return ops.None{}, err
	}
	if err := recovery.KeepReplaced(ctx, t.host(), planned.Group); err != nil {
		return ops.None{}, err
	}
	lifecycle, err := t.lifecycle()
	if err != nil {
		return ops.None{}, err
	}
	return ops.None{}, lifecycle.DiscardUploaded(ctx, planned.Group)
}

// raiseRevision takes a keyspace past the revisions of its lost successor. It does nothing if the
// name is free by now, or has a group that is newer than that successor.
func raiseRevision(ctx context.Context, t *task, lost ops.LostSuccessor) (ops.RaisedRevision, error) {
	if err := t.catchUp(ctx); err != nil {
		return ops.RaisedRevision{}, err
	}
	view := t.host().View()
	id, exists := view.Keyspace(lost.Keyspace)
	if !exists || !recovery.GotNameAfter(view, lost.Group, id) {
		return ops.RaisedRevision{}, nil
	}
	return recovery.RaiseRevision(ctx, t.host().Group(id), lost.Revision)
}

// recoverGroup replaces a group that has no replica left by an empty one, provided that the
// operator has accepted that.
func recoverGroup(ctx context.Context, t *task, q ops.LostGroup) (ops.GroupRecovery, error) {
	if err := t.catchUp(ctx); err != nil {
		return ops.GroupRecovery{}, err
	}
	plan, err := t.groupRecovery(ops.BackupLocation{}).PlanOne(ctx, q.Group)
	switch {
	case err != nil, plan.Done:
		// Planning has failed, or there is nothing left to recover.
	case plan.From == ops.FromSurvivor:
		err = &wire.Error{
			Code:   wire.CodeConflict,
			Group:  q.Group,
			Detail: fmt.Sprintf("node %d has a replica: run `flotilla cluster recover` to continue from that replica", plan.Source),
		}
	case q.AcceptEmpty:
		plan.Successor, err = replaceByEmpty(ctx, t, q)
	default:
		err = &wire.Error{
			Code:   wire.CodeUnsafe,
			Group:  q.Group,
			Detail: "no replica is left: only --accept-empty replaces it by an empty group",
		}
	}
	plan.Done = err == nil
	return plan, err
}

// replaceByEmpty routes the keys of a group that has no replica left to a new group.
func replaceByEmpty(ctx context.Context, t *task, q ops.LostGroup) (wire.GroupID, error) {
	h := t.host()
	// SucceedGroup sets aside what the nodes have of the group, but passes by a node that is down.
	// The guard fails unless all answer.
	guard, err := recovery.GuardRestore(ctx, h, q.Group, ops.LostState{})
	if err != nil {
		return 0, err
	}
	return h.Admin().SucceedGroup(ctx, q.Group, steward.Succession{
		AcceptLoss: q.AcceptLoss,
		Confirm:    guard.Check,
		Prepare: func(ctx context.Context, id wire.GroupID) error {
			return kvgroup.Begin(ctx, h.Host, id)
		},
	})
}

// lostGroupText and the following functions describe a request for the audit log. keyspace is ""
// unless the request names a single keyspace.
func lostGroupText(q ops.LostGroup) (keyspace, target string) {
	if q.AcceptLoss {
		return "", fmt.Sprintf("group %d, accept empty and loss", q.Group)
	}
	if q.AcceptEmpty {
		return "", fmt.Sprintf("group %d, accept empty", q.Group)
	}
	return "", fmt.Sprintf("group %d", q.Group)
}

func lostStateText(q ops.LostState) (keyspace, target string) {
	return "", fmt.Sprintf("group %d", q.Group)
}

func lostSuccessorText(q ops.LostSuccessor) (keyspace, target string) {
	return q.Keyspace, fmt.Sprintf("above revision %d of group %d", q.Revision, q.Group)
}

func lostGroupsText(q ops.LostGroups) (keyspace, target string) {
	const shown = 20
	target = fmt.Sprint("groups ", q.Groups[:min(len(q.Groups), shown)])
	if len(q.Groups) > shown {
		target += fmt.Sprintf(" and %d more", len(q.Groups)-shown)
	}
	if q.WithoutBackup {
		target += ", without backup"
	}
	return "", target
}

func goneText(q ops.LostNodes) (keyspace, target string) {
	if len(q.Disks) > 0 {
		return "", fmt.Sprint("gone ", q.Nodes, ", lost disks ", q.Disks)
	}
	return "", fmt.Sprint("gone ", q.Nodes)
}
