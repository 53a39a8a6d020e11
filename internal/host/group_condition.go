package host

import (
	"context"

	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// Condition says whether a replica can serve and lead. Package raft/multiraft names its values. It
// has three methods, each of which demands more than the one before:
//   - HasState reports whether the replica may answer a client that accepts an old state. That is
//     not so while it is out of service, or is still replaying its log after a start.
//   - Serves reports whether it also keeps applying what its group commits.
//   - CanLead reports whether it is also fit to be the leader.
type Condition = multiraft.Condition

// Condition returns the condition of this node's replica.
func (g *Group) Condition() Condition {
	c := g.host.engine.Condition(g.id)
	if c.HasState() && (g.isJoining() || g.isHeldAsSoleVoter()) {
		return multiraft.Replaying
	}
	return c
}

// isJoining reports whether the local replica is not a member, or has yet to apply the change that
// made it one. The group's entry in the catalog has the index of that change (ReplicaSince).
func (g *Group) isJoining() bool {
	self := g.host.NodeID()
	entry, _ := g.host.View().PeekGroup(g.id)
	s, _ := g.host.engine.GroupStatus(g.id)
	return !s.Members.Contains(self) || s.Applied < entry.ReplicaSince(self)
}

// QuerySerializable answers request from a state that may be old, and needs no majority.
func (g *Group) QuerySerializable(ctx context.Context, request []byte) ([]byte, error) {
	if err := g.checkMinLevel(ctx); err != nil {
		return nil, err
	}
	c := g.Condition()
	if !c.HasState() {
		// A replica that is in service and not new lacks a state only because it is replaying its
		// log after a start, or is held.
		if g.inService() && !g.isJoining() {
			return g.Query(ctx, request)
		}
		return g.queryAnywhere(ctx, request)
	}

	// minLevel is the highest index that a handle from Monotonic has seen, and 0 on other handles.
	// A replica may answer only if it has applied floor.
	minLevel := g.seen.minLevel()
	caughtUp := g.hasApplied(ctx, minLevel)
	s, _ := g.host.engine.GroupStatus(g.id)
	// A replica that knows that floor is committed is only slow to apply it. One that does not know
	// of that commit may be partitioned from the leader, so it is no reason to ask the leader.
	slowToApply := !caughtUp && s.Commit >= minLevel
	otherLeads := s.Leader != wire.NoNode && s.Leader != g.host.NodeID()
	if otherLeads && (!c.Serves() || slowToApply) {
		response, err := g.queryAt(ctx, s.Leader, request, serializableRead)
		if !wire.MayRetryElsewhere(err) {
			return response, err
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
		Code:   wire.CodeNoLeader,
		Group:  g.id,
		Detail: "no reachable replica has caught up with what this node has already served",
	})
}

// queryAnywhere is Query for a caller that accepts an old state. If Query fails and another member
// might still be able to answer, as when there is no majority, it asks the other voters for their
// own state.
func (g *Group) queryAnywhere(ctx context.Context, request []byte) ([]byte, error) {
	response, err := g.Query(ctx, request)
	if !wire.MayRetryElsewhere(err) || ctx.Err() != nil {
		return response, err
	}
	return g.queryVoters(ctx, request, err)
}

// queryVoters returns the first answer of another voter, however old its state is. If none answers,
// it returns failure.
func (g *Group) queryVoters(ctx context.Context, request []byte, failure error) ([]byte, error) {
	entry, _ := g.host.View().FindGroup(g.id)
	for _, voter := range entry.Members.Voters { // not the learners, which may still be empty
		if voter == g.host.NodeID() {
			continue
		}
		if response, err := g.queryAt(ctx, voter, request, serializableRead); !wire.MayRetryElsewhere(err) {
			return response, err
		}
	}
	return nil, failure
}
