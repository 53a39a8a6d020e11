package link

import (
	"context"
	"errors"
	"fmt"

	"flotilla"
	"flotilla/internal/format/linkwire"
)

// This file ends a link. A switch makes the keyspace take over, and each try at a switch is an
// attempt. An attempt fences the source: it raises the alarm CORRUPT there, which stops all writes.
// The link's runner, at the keyspace's leader, then watches that fence, and lifts the fences of
// aborted attempts.
//
// Once the link or the keyspace is gone, nobody does either. So there is a last check in
// both cases:
//
//   - Finish ends the link after a switch, and checks that the fence is still up.
//   - Settle precedes the end of a keyspace that has not switched, and checks that no fence
//     is left.
//
// Both are passed to the runner, whose reconcileFence does the check. r.ctx ends when the runner
// stops, as when its node loses the leadership.

// FinishOptions are the choices of Manager.Finish.
type FinishOptions struct {
	// Force ends the link although the source is not fenced, or has changes that the
	// keyspace lacks.
	Force bool
}

type finishReply struct{ Notes []string }

var (
	finishService = newLeaderService[FinishOptions, finishReply]("link.finish")
	settleService = newLeaderService[struct{}, struct{}]("link.settle").whilePaused()
)

// Finish ends the link of a switched keyspace, and returns notes for the operator. The source keeps
// the alarm that fences it, but nothing watches that alarm afterwards.
func (m *Manager) Finish(ctx context.Context, id flotilla.GroupID, o FinishOptions) (notes []string, err error) {
	reply, err := finishService.call(ctx, m, id, o)
	return reply.Notes, err
}

// serveFinish checks the fence one last time, and commits the end of the link. If the fence has not
// held, it refuses unless o.Force is set.
func (r *runner) serveFinish(ctx context.Context, o FinishOptions) (reply finishReply, _ error) {
	l, _, err := r.m.node.ReadLink(ctx, r.id)
	if r.ctx.Err() != nil {
		return reply, errInterrupted
	}
	if err != nil {
		return reply, err
	}
	if l.State == linkwire.None {
		return reply, errInterrupted // The link has just ended, and this runner is about to.
	}
	if l.State != linkwire.Switched {
		return reply, conflictf(
			"the keyspace has not switched (state: %s): run `flotilla keyspace switch` first, or stop following "+
				"with `flotilla keyspace set-aside`, which keeps the copy and leaves the source as it is",
			l.State,
		)
	}

	var breach *Problem
	switch err := r.reconcileFence(ctx); {
	case r.ctx.Err() != nil:
		return reply, errInterrupted
	case ctx.Err() != nil:
		return reply, ctx.Err()
	case err == nil:
		reply.Notes = []string{
			"the source keeps its alarm CORRUPT, which is no longer watched: shut the source down, and do not disarm it",
		}
		// The fence is up. Tell the operator if somebody has lifted it earlier, so that the runner
		// had to raise it again.
		if lifted := r.problemSet.all()[raisingAgain]; lifted.Kind != "" {
			reply.Notes = append(reply.Notes, lifted.Detail+"; from now on, nothing will fence it again")
		}
	case !errors.As(err, &breach): // the source has not answered, and may be shut down
		reply.Notes = []string{
			fmt.Sprintf("the source was fenced when it last answered, but cannot be checked now: %v", err),
		}
	case o.Force:
		// The fence has not held, and breach says how.
		reply.Notes = []string{breach.Detail, "the source is no longer watched or fenced: see that it stays shut down"}
	default:
		return reply, conflictf("%s; to end the link all the same, use --force", breach.Detail)
	}

	// The commit of the link's end stops the runner, which cancels ctx, perhaps before the commit
	// is answered. So wait for the answer with a context that outlives ctx.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), outcomeTimeout)
	defer cancel()
	_, err = r.change(ctx, linkwire.Change{Step: linkwire.Finish, Attempt: l.Attempt})
	return reply, err
}

// Settle makes sure that no aborted switch has left the source fenced. It is called before a
// keyspace is deleted or replaced, after which no leader would lift a fence, or suspended. It waits
// for an attempt under way, and lifts the alarms of aborted ones. An error means that the source
// may stay fenced.
//
// A keyspace without a quorum must remain deletable. So Settle returns nil unless the link, as far
// as it can be read, shows an attempt.
func (m *Manager) Settle(ctx context.Context, id flotilla.GroupID) error {
	if !m.mayHaveStrayFence(ctx, id) {
		return nil
	}
	_, err := settleService.call(ctx, m, id, struct{}{})
	// The runner of a suspended keyspace ends with the last fence, perhaps before it has answered.
	if err != nil && !m.isSettled(ctx, id) {
		return conflictf("a switch was interrupted, so check the source with `etcdctl alarm list`: %v", err)
	}
	return nil
}

// mayHaveStrayFence asks the latest link of a keyspace, or else the link of the local replica.
func (m *Manager) mayHaveStrayFence(ctx context.Context, id flotilla.GroupID) bool {
	l, here := m.node.LocalLink(id)
	if !here || l.Follows() {
		reading, cancel := context.WithTimeout(ctx, abortTimeout)
		defer cancel()
		if latest, _, err := m.node.ReadLink(reading, id); err == nil {
			l = latest
		}
	}
	return l.MayHaveStrayFence()
}

// isSettled reports whether the latest link of a keyspace shows that no fence is left.
func (m *Manager) isSettled(ctx context.Context, id flotilla.GroupID) bool {
	ctx, cancel := context.WithTimeout(ctx, abortTimeout)
	defer cancel()
	l, _, err := m.node.ReadLink(ctx, id)
	return err == nil && !l.MayHaveStrayFence()
}

// serveSettle is the runner's side of Settle. A problem with the fence is no error if the keyspace
// has switched meanwhile, because the source is then meant to stay fenced.
func (r *runner) serveSettle(ctx context.Context, none struct{}) (struct{}, error) {
	switch err := r.reconcileFence(ctx); {
	case r.ctx.Err() != nil:
		return none, errInterrupted
	case err != nil && r.link().Follows():
		return none, conflictf("%v", err)
	}
	return none, nil
}
