package disaster

import (
	"context"
	"fmt"
	"slices"

	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/preflight"
	"flotilla/raft/wire"
)

// The survivors refuse to give up a node that they reach. This file refuses to give up one that
// only the command reaches, as when the survivors are the ones that are cut off.

// planGuarded makes the plan, and refuses it if a node answers that it would give up.
func (r *run) planGuarded(ctx context.Context) error {
	answers := r.cluster.Preflight(ctx)
	named := preflight.Recovery{Gone: r.lostRequest.Nodes}
	// If only named nodes answer, no survivor is there to make a plan.
	if len(answers.Among(named.Gone)) == len(answers) {
		if err := named.Check(answers); err != nil {
			return err
		}
	}

	err := r.plan(ctx)
	if err == nil && !r.KeptQuorum && !r.Done {
		r.noteCautions(ctx)
	}
	given := r.givenUp()
	if err != nil {
		given.ShutOut = slices.Concat(given.ShutOut, removedAmong(answers)) // they may be
	}
	if refusal := given.Check(answers); refusal != nil {
		if err == nil {
			return r.withCaution(refusal)
		}
		if survivorReaches(answers, named.Gone) {
			// That node is not shut out, so the survivors can only say the same.
			return refusal
		}
		// Only the plan says which nodes are shut out already. Without it, a named node that
		// answers may be the cause of the failure or have nothing to do with it, so report both.
		return fmt.Errorf("the plan has failed (%s); and unless an earlier run has shut it out, %w", err.Error(), refusal)
	}
	if running := answers.Members().Among(named.Gone); len(running) > 0 {
		r.note(fmt.Sprintf("stop %s: what is shut out but still runs may acknowledge writes, which are lost",
			ops.NodePhrase(running.Nodes())))
	}
	if err != nil {
		return err
	}
	return r.checkHeartbeat(ctx)
}

// survivorReaches reports whether a node that is not in gone is connected to one that is, and that
// has answered.
func survivorReaches(answers preflight.Answers, gone []wire.NodeID) bool {
	running := answers.Members().Among(gone).Nodes()
	isReached := func(n protocol.NodeStatus) bool { return n.Reached && slices.Contains(running, n.ID) }
	return slices.ContainsFunc(answers, func(a preflight.Answer) bool {
		return !slices.Contains(gone, a.Node) && a.Report != nil && slices.ContainsFunc(a.Report.Nodes, isReached)
	})
}

// checkStillGone asks once more before the first change. The plan and the operator's answer may
// have taken long enough for a node to come back.
func (r *run) checkStillGone(ctx context.Context) error {
	if err := preflight.Check(ctx, r.cluster, r.givenUp().Check); err != nil {
		return err
	}
	return r.checkHeartbeat(ctx)
}

// givenUp describes whom the plan gives up.
func (r *run) givenUp() preflight.Recovery {
	return preflight.Recovery{
		Gone:      r.lostRequest.Nodes,
		LostDisks: r.lostRequest.Disks,
		Survivors: r.Survivors,
		Groups:    pendingGroups(r.Groups),
		ShutOut:   r.ShutOut,
	}
}

// pendingGroups returns the groups of those plans that are still to be carried out.
func pendingGroups(plans []ops.GroupRecovery) (ids []wire.GroupID) {
	for i := range plans {
		if !plans[i].Done {
			ids = append(ids, plans[i].Group)
		}
	}
	return ids
}

// removedAmong returns the nodes that have answered although they are removed.
func removedAmong(answers preflight.Answers) []wire.NodeID {
	return answers.Filter(func(a preflight.Answer) bool { return answers.IsRemoved(a.Node) }).Nodes()
}
