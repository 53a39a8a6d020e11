package flotilla

import (
	"context"
	"errors"
	"slices"
	"time"

	"flotilla/internal/cluster/retry"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// proposeElsewhere proposes data through another member, because no replica is in service here.
func (g *Group) proposeElsewhere(ctx context.Context, data []byte) (Result, error) {
	return tryOtherMembers(g, func(to NodeID) (Result, error) { return g.proposeAt(ctx, to, data) })
}

// proposeAt sends a proposal to another node, and waits for the outcome. That node may lose the
// leadership without ever answering, and there is no local replica that would notice. So once the
// proposal has taken an election timeout, a watchdog asks the node at that interval whether it
// still leads. The watchdog gives a former leader two election timeouts to report the outcome, as a
// local replica would, and then ends the wait.
func (g *Group) proposeAt(ctx context.Context, to NodeID, data []byte) (Result, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	watchdog := time.AfterFunc(g.host.cfg.ElectionTimeout, func() { g.cancelIfDeposed(ctx, to, cancel) })
	defer watchdog.Stop()
	return g.host.engine.ProposeAt(ctx, to, g.id, data)
}

// cancelIfDeposed is the watchdog of proposeAt. Until ctx ends, it asks leader once per election
// timeout whether it still leads. It calls cancel after maxUnconfirmed checks in a row have failed.
func (g *Group) cancelIfDeposed(ctx context.Context, leader NodeID, cancel context.CancelCauseFunc) {
	const maxUnconfirmed = 3 // the third check comes two election timeouts after the first
	unconfirmed := 0
	for ctx.Err() == nil {
		if g.host.engine.LeadsAt(ctx, leader, g.id) == nil {
			unconfirmed = 0
		} else {
			unconfirmed++
		}
		if unconfirmed >= maxUnconfirmed {
			cancel(errors.New("the leader was replaced, and has not reported the outcome"))
		}
		_ = syncutil.Sleep(ctx, g.host.cfg.ElectionTimeout)
	}
}

// tryOtherMembers calls ask for the other members of the group one by one, beginning with those in
// this node's zone. If a refusal names the leader, it asks that node next. It goes on to another
// node only after an error which proves that the request had no effect. If all refuse while the
// leadership is changing hands, it starts over, for an election timeout at most. If there is no
// other member, it returns the error of the local replica.
func tryOtherMembers[T any](g *Group, ask func(NodeID) (T, error)) (T, error) {
	for delay, waited := time.Millisecond, time.Duration(0); ; delay = min(2*delay, g.host.cfg.Heartbeat) {
		out, leaderChanging, err := askMembers(g, ask)
		waited += delay
		if !leaderChanging || waited > g.host.cfg.ElectionTimeout || syncutil.Sleep(g.host.ctx, delay) != nil {
			return out, err
		}
	}
}

// askMembers is one round of tryOtherMembers, in which each member is asked once at most.
// leaderChanging is true if all members have refused, and the leadership seems to be changing
// hands. The sign of that is that one node names another as the leader, although that other node
// has already answered that it does not lead, or that it is stopping.
func askMembers[T any](g *Group, ask func(NodeID) (T, error)) (out T, leaderChanging bool, err error) {
	// This error is returned only if there is no other member to ask.
	err = &Error{Code: CodeUnknownGroup, Group: g.id, Detail: "the cluster has no such group"}
	if s, _ := g.host.engine.GroupStatus(g.id); s.Err != nil {
		err = s.Err
	}

	view := g.host.catalog.View()
	entry, _ := view.FindGroup(g.id)
	const notAsked Code = 0
	// refusals has the error code of each node that was asked. This node is entered from the start,
	// so that it is skipped.
	refusals := map[NodeID]Code{g.host.identity.NodeID: CodeUnknownGroup}
	var staleEpoch error // the last refusal with CodeStaleEpoch
	members := g.host.nearFirst(view, slices.Concat(entry.Members.Voters, entry.Members.Learners))
	// entry.Members are the members as last reported to the catalog. entry.Voters are the nodes
	// that the catalog wants as voters. Those are asked last, because they may have become members
	// since that report.
	for _, id := range append(members, entry.Voters...) {
		// Ask the member, then the leader that its refusal names, and so on.
		for id != wire.NoNode && refusals[id] == notAsked {
			out, err = ask(id)
			if !retry.Elsewhere(err) {
				return out, false, err
			}
			refused, _ := errors.AsType[*Error](err)
			refusals[id] = refused.Code
			if refused.Code == CodeStaleEpoch {
				staleEpoch = err
			}
			id = refused.Leader
			if refusals[id] == CodeStaleEpoch {
				// The leader has refused already. Its reason says more than a follower's pointer.
				err = staleEpoch
			}
			namedLeaderRefused := refusals[id] == CodeNotLeader || refusals[id] == CodeStopped
			if namedLeaderRefused {
				leaderChanging = true
			}
		}
	}
	return out, leaderChanging, err
}
