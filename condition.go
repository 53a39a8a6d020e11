package flotilla

import (
	"context"

	"flotilla/internal/cluster/peek"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// Condition says whether a replica can serve and lead. Package raft/multiraft names its values.
// Three methods ask for rising degrees of health:
//   - HasState: its state may be shown to a client that accepts an old one. That is not so while it
//     is out of service, or still replays its log after a start.
//   - Serves: it also keeps applying what its group commits.
//   - CanLead: it is also fit to be the leader.
type Condition = multiraft.Condition

// Progressor is a StateMachine that shows that a long call is still at work. Without that, a call
// that takes two election timeouts counts as stuck.
//
//	interface {
//		StateMachine
//		// Progress returns a counter that the machine raises whenever it has done a part of its
//		// work, but not while it waits and not in concurrent queries. It is called once.
//		Progress() *atomic.Uint64
//	}
type Progressor = multiraft.Progressor

// Condition returns the condition of this node's replica. It takes no lock and does not wake the
// group, so it is cheap enough to call for each request. If the condition changes while the replica
// is awake, the feeds of Host.Follow report the group within a heartbeat.
//
// A replica that is new in its group counts as replaying until it has applied the change that
// added it.
func (g *Group) Condition() Condition {
	c := g.host.engine.Condition(g.id)
	if c.HasState() && g.isJoining() {
		return multiraft.Replaying
	}
	return c
}

// isJoining reports whether the local replica is not a member, or has yet to apply the change that
// made it one.
func (g *Group) isJoining() bool {
	self := g.host.identity.NodeID
	entry, _ := peek.Group(g.host.catalog.View(), g.id)
	s, _ := g.host.engine.GroupStatus(g.id)
	return !s.Members.Contains(self) || s.Applied < entry.ReplicaSince(self)
}

// QuerySerializable answers request from a state that may be old, and needs no majority. Normally
// the replica on this node answers. Unlike QueryStale, it avoids a replica that does not serve:
//
//   - If the replica here has stopped applying, the leader answers. Without a leader, the replica
//     here does.
//   - If the replica here still replays its log after a start, the call is Query. So it never shows
//     an older state than before the start.
//   - If there is no replica here, or one that is new or out of service, the call is Query. Without
//     a leader, any voter answers.
//   - On a handle from Monotonic, no replica answers that is behind what the handle has seen.
func (g *Group) QuerySerializable(ctx context.Context, request []byte) ([]byte, error) {
	c := g.Condition()
	if !c.HasState() {
		// The replica is an established member, so it is replaying after a start.
		if g.inService() && !g.isJoining() {
			return g.Query(ctx, request)
		}
		return g.queryAnywhere(ctx, request)
	}

	// floor is the highest index that a monotonic handle has seen, and 0 on other handles. No
	// replica may answer that is behind it.
	floor := g.seen.floor()
	caughtUp := g.hasApplied(ctx, floor)
	// Ask the leader in two cases: the local replica does not serve, or it knows of the commits up
	// to floor and is only slow to apply them. A replica that does not know of them may be
	// partitioned from the leader, so the leader is not asked then. The argument true lets the
	// leader answer from its own state, without a majority.
	if s, _ := g.host.engine.GroupStatus(g.id); !c.Serves() || !caughtUp && s.Commit >= floor {
		if s.Leader != wire.NoNode && s.Leader != g.host.identity.NodeID {
			if response, err := g.queryAt(ctx, s.Leader, request, true); !retryableElsewhere(err) {
				return response, err
			}
		}
	}

	switch {
	case caughtUp:
		return g.QueryStale(ctx, request)
	case c.Serves():
		return g.queryAnywhere(ctx, request)
	}

	// The local replica is behind and does not serve. Query would wait for it, so ask the
	// other voters.
	return g.queryVoters(ctx, request, &Error{
		Code:   CodeNoLeader,
		Group:  g.id,
		Detail: "no reachable replica has caught up with what this node has already served",
	})
}

// queryAnywhere is Query for a caller that accepts an old state. If Query fails in a way that
// another member may not, as for lack of a majority, any voter answers.
func (g *Group) queryAnywhere(ctx context.Context, request []byte) ([]byte, error) {
	response, err := g.Query(ctx, request)
	if !retryableElsewhere(err) || ctx.Err() != nil {
		return response, err
	}
	return g.queryVoters(ctx, request, err)
}

// queryVoters returns the first answer of another voter, however old its state is. If none answers,
// it returns failure.
func (g *Group) queryVoters(ctx context.Context, request []byte, failure error) ([]byte, error) {
	entry, _ := g.host.catalog.View().FindGroup(g.id)
	for _, voter := range entry.Members.Voters { // not the learners, which may still be empty
		if voter == g.host.identity.NodeID {
			continue
		}
		if response, err := g.queryAt(ctx, voter, request, true); !retryableElsewhere(err) {
			return response, err
		}
	}
	return nil, failure
}
