package recovery

import (
	"context"

	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"
)

// RestoreGuard keeps a late or slow restore from replacing a group that has gone on since the
// restore was planned. Another run of the recovery may have brought the group back, and the group
// may even have lost its quorum a second time.
//
// The guard asks the replicas. The catalog would not do, because it hears of a group's new members
// only after the group has begun to take writes.
type RestoreGuard struct {
	check func(context.Context) error
}

// GuardRestore returns the guard of an order to replace the group id. It fails if the group has a
// quorum, or is not in the planned state. An order that names no state is held to the state in
// which it arrives.
func GuardRestore(ctx context.Context, at CatalogNode, id wire.GroupID, planned ops.LostState) (RestoreGuard, error) {
	planned.Tenant = 0
	now, err := lostStateOf(ctx, at, id)
	if err == nil && planned.Named && now != planned {
		err = lateRestoreError(id)
	}
	check := func(ctx context.Context) error {
		_, err := GuardRestore(ctx, at, id, now)
		return err
	}
	return RestoreGuard{check}, err
}

// Check fails unless the group is still in the planned state. Call it before the group's clients
// are moved to its successor, and again before the group is deleted.
func (g RestoreGuard) Check(ctx context.Context) error { return g.check(ctx) }

// lostStateOf returns the present state of the group id. It fails if the group has a quorum, or if
// a node that may have a replica does not answer.
func lostStateOf(ctx context.Context, at CatalogNode, id wire.GroupID) (ops.LostState, error) {
	v := at.View()
	nodes := remainingNodes(v, nil)
	answers := askReplicas(ctx, at, nodes, replicasRequest{Groups: []wire.GroupID{id}})[0]
	if unanswered := nodesWithoutAnswer(nodes, answers); len(unanswered) > 0 {
		return ops.LostState{}, tagWithGroup(id, noAnswerError(unanswered))
	}

	plan := planGroup(v, id, nodes, answers)
	if plan.Done {
		return ops.LostState{}, &wire.Error{
			Code:   wire.CodeConflict,
			Group:  id,
			Detail: "it has a quorum, so a recovery does not replace it",
		}
	}
	return plan.LostState(), nil
}

func lateRestoreError(id wire.GroupID) error {
	return &wire.Error{
		Code:   wire.CodeConflict,
		Group:  id,
		Detail: "it has changed since its restore was planned: repeat the command",
	}
}
