package multiraft

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"flotilla/raft/wire"
)

// A replica applies only what is durable on its own disk. If that disk hangs or is full, or if the machine is stuck, a
// linearizable read would wait without end. Such a read takes a detour: the leader's machine answers it.

// errDetour is the cause of a refusal that sends a read to the leader.
var errDetour = errors.New("the leader has to answer")

// detour returns a refusal that names the leader if reads have to go there, else nil. Reads of group 0 never do: their purpose is to
// prove that the catalog on this node is up to date.
func (g *group) detour() *wire.Error {
	leader := g.leaderElsewhere()
	if leader == wire.NoNode || g.id == wire.MetadataGroup {
		return nil
	}
	ailment := g.ailment()
	if ailment.Serves() {
		return nil
	}
	why := cmp.Or(g.diskErr(), fmt.Errorf("the replica is %v", ailment))
	return &wire.Error{
		Code: wire.CodeNotLeader, Group: g.id, Leader: leader, Cause: errDetour,
		Detail: fmt.Sprintf("on node %d %v", g.e.cfg.Self, why),
	}
}

// waitOrDetour is caller.wait, except that a linearizable read is refused within a heartbeat once it needs the detour. If another
// node forwarded the read, that node gets the refusal and asks the leader itself.
func (r *read) waitOrDetour(ctx context.Context) (out outcome, left *wire.Error) {
	for {
		select {
		case out = <-r.done:
			return out, nil
		case <-ctx.Done():
			return r.wait(ctx, r.g.id)
		case <-*r.g.e.nextTick.Load():
			if refusal := r.g.detour(); refusal != nil {
				_ = r.leave(r.g.id, refusal) // a read has no effect that could be unknown
				return outcome{err: refusal}, nil
			}
		}
	}
}

// queryOrDetour answers a linearizable read here or by the detour. If the leader cannot be asked, the local replica is tried too: it
// can still answer if the group has had no writes. If neither answers for two election timeouts, the error is CodeStorage.
func (e *Engine) queryOrDetour(ctx context.Context, id wire.GroupID, request []byte) ([]byte, error) {
	g, err := e.group(id)
	if err != nil {
		return nil, err
	}
	for tries := 0; ; tries++ { // each lasts until the next tick or longer
		if refusal := g.detour(); refusal != nil {
			answer, err := e.QueryAt(ctx, refusal.Leader, id, request)
			if err == nil || !g.typed(err).Retryable() && wire.CodeOf(err) != wire.CodeUnknownGroup {
				return answer, err
			}
			if tries >= 2*e.cfg.electionTicks() {
				return nil, e.failed(g.errorf(wire.CodeStorage, "%s, and the leader did not answer (%v): ask another node", refusal.Detail, err))
			}
		}
		if answer, err := e.query(ctx, id, request, opQuery); !errors.Is(err, errDetour) {
			return answer, err
		}
	}
}
