package recovery

import (
	"context"
	"slices"

	"flotilla/catalog"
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
	at      CatalogNode
	planned ops.LostState
}

// GuardRestore returns the guard of an order to replace the group id, which is 0 for a keyspace
// that is missing. It fails if the group has a quorum, or is not in the planned state. An order
// that names no state, as those of version 0.5, is held to the state in which it arrives.
func GuardRestore(ctx context.Context, at CatalogNode, id wire.GroupID, planned ops.LostState) (RestoreGuard, error) {
	if id == 0 {
		return guardFreeName(at, planned)
	}
	now, err := lostStateOf(ctx, at, id)
	if err == nil && planned.Named && now != planned {
		err = lateRestoreError(id)
	}
	return RestoreGuard{at, now}, err
}

// Check fails unless the group is still in the planned state. Call it before the group's clients
// are moved to its successor, and again before the group is deleted.
func (g RestoreGuard) Check(ctx context.Context) error {
	_, err := GuardRestore(ctx, g.at, g.planned.Group, g.planned)
	return err
}

// guardFreeName is GuardRestore for a name that has no keyspace. Since the plan, the keyspace may
// have been restored and deleted, and must then stay deleted. The catalog keeps no name of a
// deleted group, so the deletion of any group that is newer than the plan makes the order late.
func guardFreeName(at CatalogNode, planned ops.LostState) (RestoreGuard, error) {
	v := at.View()
	if !planned.Named {
		planned = ops.LostState{Named: true, FirstNew: firstNewGroup(v)}
	}
	if planned.Group != 0 || hasDeletedFrom(v, planned.FirstNew) {
		return RestoreGuard{}, lateRestoreError(planned.Group)
	}
	return RestoreGuard{at, planned}, nil
}

// groupsInSequence returns the rows of v below the lowest unused id, which the next keyspace gets.
// The rows above it have ids that callers of Admin.EnsureGroup chose, and were never keyspaces.
func groupsInSequence(v *catalog.View) []catalog.Group {
	used := func(id wire.GroupID) bool {
		_, listed := v.FindGroup(id)
		_, importing := v.FindImport(id)
		return listed || importing
	}
	unused := max(v.Spent, v.Recovery().FirstFree)
	for used(unused) {
		unused++
	}
	above := slices.IndexFunc(v.Groups, func(g catalog.Group) bool { return g.ID > unused })
	if above < 0 {
		return v.Groups
	}
	return v.Groups[:above]
}

// firstNewGroup returns an id above those of all keyspaces that v has or has had, and not above
// that of any later one.
func firstNewGroup(v *catalog.View) wire.GroupID {
	groups := groupsInSequence(v)
	last := groups[len(groups)-1]
	return max(last.ID+1, v.Spent, v.Recovery().FirstFree)
}

// hasDeletedFrom reports whether a group was deleted that may have been a keyspace, and whose id
// is first or higher.
func hasDeletedFrom(v *catalog.View, first wire.GroupID) bool {
	for id := first; id < v.Spent; id++ {
		if v.Swept(id) {
			return true
		}
	}
	return slices.ContainsFunc(groupsInSequence(v), func(g catalog.Group) bool { return g.Deleted && g.ID >= first })
}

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
