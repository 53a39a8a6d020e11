package host

import (
	"context"

	"flotilla/internal/host/feed"
	"flotilla/raft/wire"
)

// QueryAt is QueryWait, and also returns the cursor of the last entry that the answer reflects.
func (g *Group) QueryAt(ctx context.Context, request []byte) ([]byte, feed.Cursor, error) {
	// The replica applies nothing during the query, so a node that closes must end it.
	queryCtx, cancel := g.host.whileRunning(ctx)
	defer cancel()
	result, err := retryUntilDone(ctx, g, func() (Result, error) {
		result, err := g.queryExact(queryCtx, request)
		return result, g.confirmUnknown(ctx, err)
	})
	if err != nil {
		return nil, feed.Cursor{}, err
	}
	mark, known := g.host.clusterMark(queryCtx)
	if !known {
		return nil, feed.Cursor{}, g.endedError(ctx)
	}
	g.seen.raise(result.Index, result.Term)
	return result.Value, feed.Cursor{Group: g.id, Index: result.Index, Term: result.Term, Cluster: mark}, nil
}

// queryExact is one attempt of QueryAt. It chooses a replica as query does.
func (g *Group) queryExact(ctx context.Context, request []byte) (Result, error) {
	if err := g.awaitFounding(ctx); err != nil {
		return Result{}, err
	}
	if err := g.checkHasFeed(ctx); err != nil {
		return Result{}, err
	}
	if err := g.refuseIfHeld(ctx); err != nil {
		return Result{}, err
	}
	h := g.host
	entry, _ := h.View().PeekGroup(g.id)
	if h.engine.HasApplied(g.id, entry.SinceOf(h.NodeID())) {
		result, err := h.engine.QueryExact(ctx, g.id, request)
		// With CodeNotLeader, the local replica says that it has stopped applying.
		if wire.CodeOf(err) != wire.CodeNotLeader {
			return result, err
		}
	}
	if err := g.checkFeedIsServed(); err != nil {
		return Result{}, err
	}
	return tryOtherMembers(g, func(to NodeID) (Result, error) {
		result, err := h.engine.QueryExactAt(ctx, to, g.id, request)
		if err != nil && h.predatesFeed(to) {
			err = &Error{Code: wire.CodeUnreachable, Group: g.id, Detail: needsUpgrade(to)}
		}
		return result, err
	})
}
