package disaster

import (
	"context"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/recovery/canvass"
	"flotilla/raft/wire"
	"flotilla/server/survey"
)

// `flotilla group recover` is the part of a recovery that concerns only groups of kv, after their
// majority was removed. It needs no backup, and works with nodes of version 0.4.

// PlanRemoved plans the recovery of the groups ids. If ids is empty, it plans for every group whose
// majority was removed, except keyspaces. It refuses if one of their removed voters answers. After
// a success, the result is not nil.
func PlanRemoved(ctx context.Context, c *client.Client, ids []wire.GroupID) ([]ops.GroupRecovery, error) {
	answers := c.Canvass(ctx)
	c = ops.Shunning(c, removedAmong(answers))
	if len(ids) == 0 {
		st, err := c.Survey(ctx)
		if err != nil {
			return nil, err
		}
		ids = withRemovedMajority(&st)
	}

	plans := []ops.GroupRecovery{}
	for _, id := range ids {
		plan, err := ops.PlanGroupRecovery.Call(ctx, c, ops.LostGroup{Group: id})
		if err != nil {
			return nil, err
		}
		plans = append(plans, plan)
	}
	return plans, canvass.Recovery{Groups: pendingGroups(plans)}.Check(answers)
}

// withRemovedMajority returns the groups, other than keyspaces, whose majority was removed, or
// whose recovery may have been interrupted.
func withRemovedMajority(st *client.Status) (ids []wire.GroupID) {
	anyRemoved := slices.ContainsFunc(st.Nodes, func(n protocol.NodeStatus) bool {
		return n.State == catalog.NodeRemoved.String()
	})
	for _, g := range st.Groups {
		// An interrupted recovery can leave a group in a joint configuration. It shows only
		// survivors as its voters, but still needs a quorum of the outgoing voters.
		interrupted := anyRemoved &&
			g.ID != wire.MetadataGroup &&
			(g.State == protocol.GroupLeaderless || g.State == protocol.GroupElecting)
		if g.Kind != catalog.KeyspaceKind && (interrupted || survey.MajorityRemoved(st, &g)) {
			ids = append(ids, g.ID)
		}
	}
	return ids
}

// RecoverRemoved carries out the plans of PlanRemoved in order, each within timeout, and overwrites
// each with its result. It stops at the first error. Like PlanRemoved, it first asks for the
// removed voters, which may have come back since.
func RecoverRemoved(ctx context.Context, c *client.Client, plans []ops.GroupRecovery, timeout time.Duration) error {
	answers := c.Canvass(ctx)
	c = ops.Shunning(c, removedAmong(answers))
	err := canvass.Recovery{Groups: pendingGroups(plans)}.Check(answers)

	r := &run{cluster: c, request: Request{Timeout: timeout}}
	for i := 0; i < len(plans) && err == nil; i++ {
		if !plans[i].Done {
			plans[i], err = r.recoverGroup(ctx, &plans[i])
		}
	}
	return err
}

// recoverGroup carries out the plan of one group of kv. The group is emptied only if the plan,
// which the operator has confirmed, has no survivor as its source.
func (r *run) recoverGroup(ctx context.Context, plan *ops.GroupRecovery) (ops.GroupRecovery, error) {
	return call(ctx, r, ops.RecoverGroup, ops.LostGroup{Group: plan.Group, AcceptEmpty: plan.Source == wire.NoNode})
}
