package flotilla

import (
	"context"
	"sync/atomic"

	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// A query that accepts an old state (QuerySerializable) can show less than its caller has seen
// already. There are two reasons. A node reports the outcome of a forwarded command before its own
// replica has applied that command. And it may answer one query from another node's replica, and
// the next from its own, which is further behind.
//
// A monotonic handle is a Group that prevents this. Its watermark (Group.seen) remembers the
// highest log index and term on which any of its results was based. That index is the floor: a
// replica may answer a query only if it has applied it. Commands pay nothing for that. Only a query
// that would fall below the floor waits for the replica, or goes to another.

// watermark is the highest index and term that a monotonic handle has observed. Other handles have
// a nil watermark, which remembers nothing.
type watermark struct{ index, term atomic.Uint64 }

func (s *watermark) raise(index Index, term Term) {
	if s != nil {
		syncutil.StoreMax(&s.index, uint64(index))
		syncutil.StoreMax(&s.term, uint64(term))
	}
}

// floor is the index that a replica must have applied to answer.
func (s *watermark) floor() Index {
	if s == nil {
		return 0
	}
	return Index(s.index.Load())
}

// Monotonic returns a new handle on the group, whose QuerySerializable sees every command that was
// applied through that handle. Such a query also never uses a replica that is behind one that has
// answered the handle before. If it reaches no replica that has come so far, it fails as
// Query does.
func (g *Group) Monotonic() *Group { return &Group{host: g.host, id: g.id, seen: new(watermark)} }

// Term returns the term of this node's replica, or 0 without one. A monotonic handle also knows the
// terms of the other replicas that have answered it, and returns the highest. Term asks no other
// node and does not wake the group.
func (g *Group) Term() Term {
	s, _ := g.host.engine.GroupStatus(g.id)
	if g.seen == nil {
		return s.Term
	}
	g.seen.raise(0, s.Term)
	return Term(g.seen.term.Load())
}

// hasApplied reports whether the local replica has applied the index floor. If the replica serves,
// hasApplied waits for up to a heartbeat, since the notice of a commit is usually under way.
func (g *Group) hasApplied(ctx context.Context, floor Index) bool {
	s, _ := g.host.engine.GroupStatus(g.id)
	if s.Applied >= floor {
		g.seen.raise(s.Applied, s.Term)
		return true
	}
	// Waiting is useless if the replica does not apply, or if no leader can tell it of the missing
	// commits.
	if !s.Condition.Serves() || s.Leader == wire.NoNode && s.Commit < floor {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, g.host.cfg.Heartbeat)
	defer cancel()
	return g.Wait(ctx, floor) == nil
}

// recordLocalRead raises the watermark to what the local replica has applied. Call it after the
// replica has answered, because the replica may have applied more since the query began.
func (g *Group) recordLocalRead() {
	if g.seen != nil {
		s, _ := g.host.engine.GroupStatus(g.id)
		g.seen.raise(s.Applied, s.Term)
	}
}

// recordOutage raises the watermark to the commit index of the local replica, if that replica is
// out of service. Call it before another replica answers.
//
// The node's clients may have read from the local replica anything that it knew to be committed.
// That may have been before a restart, so that this handle has no record of it. Another replica
// must not show them less.
func (g *Group) recordOutage() {
	if s, _ := g.host.engine.GroupStatus(g.id); g.seen != nil && s.Err != nil {
		stored, _ := g.host.store.State(g.id)
		g.seen.raise(max(s.Commit, stored.HardState.Commit), 0)
	}
}

// queryAt sends a query to the replica on another node. If stale is set, that replica answers from
// its own state, and an answer below the handle's floor is refused.
func (g *Group) queryAt(ctx context.Context, at NodeID, request []byte, stale bool) ([]byte, error) {
	g.recordOutage()
	floor := g.seen.floor()
	result, err := g.host.engine.ReadAt(ctx, at, g.id, request, stale)
	if err != nil || g.seen == nil {
		return result.Value, err
	}
	if result.Term == 0 { // version 0.2 sends no index and term with its answer, so ask for them
		p, err := g.positionAt(ctx, at)
		if err != nil {
			return nil, &Error{Code: CodeUnreachable, Group: g.id, Cause: err}
		}
		result.Index, result.Term = p.Applied, p.Term
	}
	if stale && result.Index < floor {
		return nil, &Error{
			Code:   CodeUnreachable,
			Group:  g.id,
			Detail: "the replica on node " + at.String() + " is behind what this node has already served",
		}
	}

	g.seen.raise(result.Index, result.Term)
	// result.Index was taken before the query ran, so a stale answer may show later commands. Ask
	// for the position again, to cover those too.
	if stale {
		p, err := g.positionAt(ctx, at)
		if err != nil {
			return nil, &Error{Code: CodeUnreachable, Group: g.id, Cause: err}
		}
		g.seen.raise(p.Applied, p.Term)
	}
	return result.Value, nil
}
