package disaster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// A cluster may lose nodes while it is below level.MinServing. Only the plan and the recovery of
// group 0 work at any level. The cluster can rise once the lost nodes are removed, and all later
// steps count on that. Nodes of this version raise it by themselves. If all survivors run the last
// release, the recovery finalizes their upgrade, which takes them to the same level.

// minLevelPoll is the pause between two looks at the cluster's level.
const minLevelPoll = 200 * time.Millisecond

// risesByItself reports whether some node runs a version that raises the cluster to the minimum
// serving level. It would also let a finalization go beyond the minimum serving level, which is for
// the operator to decide.
func risesByItself(u ops.Upgrade) bool { return u.Top > level.MinServing }

// readUpgrade returns the state of the upgrade. It refuses survivors that cannot reach
// level.MinServing.
func (r *run) readUpgrade(ctx context.Context) (ops.Upgrade, error) {
	u, err := call(ctx, r, ops.ShowUpgrade, ops.None{})
	if err == nil && u.Top < level.MinServing {
		err = &wire.Error{Code: wire.CodeUnsafe, Detail: fmt.Sprintf(
			"the survivors run a flotilla older than %s: use the command of their version, "+
				"or stop them all and start this version on each", level.MinServing.Release())}
	}
	return u, err
}

// planMinLevel sets r.mustReachMinLevel. The rest of the plan must be made.
func (r *run) planMinLevel(u ops.Upgrade) {
	r.mustReachMinLevel = u.Level < level.MinServing && (risesByItself(u) || r.changesMoreThanGroup0())
	r.Finalizes = r.Finalizes || r.mustReachMinLevel
}

// reachMinLevel takes the cluster to the minimum serving level. Group 0 must be back. A failure is
// only noted: the nodes refuse what they cannot do at their level, and a repetition of the command
// does the rest.
func (r *run) reachMinLevel(ctx context.Context) {
	err := r.awaitMinLevel(ctx)
	if err == nil && r.KeptQuorum && len(r.lostRequest.Nodes) > 0 {
		// The catalog may have been unable to list the lost nodes at its former level. It must, so
		// that nodes which join later refuse them too.
		_, err = call(ctx, r, ops.Recover, r.lostRequest)
	}
	if err != nil {
		r.note(fmt.Sprintf("raising the cluster to upgrade level %d has failed: %v", level.MinServing, err))
	}
}

// awaitMinLevel returns once the cluster is at the minimum serving level, or with the last obstacle
// after the timeout. Obstacles pass, since the survivors can register their versions only now.
func (r *run) awaitMinLevel(ctx context.Context) error {
	ctx, cancel := r.withRequestTimeout(ctx)
	defer cancel()
	var obstacle error
	for {
		u, err := ops.ShowUpgrade.Call(ctx, r.cluster, ops.None{})
		if err == nil && u.Level < level.MinServing && !risesByItself(u) {
			u, err = ops.FinalizeUpgrade.Call(ctx, r.cluster, ops.None{})
		}
		switch {
		case err == nil && u.Level >= level.MinServing:
			return nil
		case err == nil:
			obstacle = errors.New("`flotilla status` says what it waits for")
		case ctx.Err() == nil:
			obstacle = err
		}
		if syncutil.Sleep(ctx, minLevelPoll) != nil {
			return cmp.Or(obstacle, err)
		}
	}
}
