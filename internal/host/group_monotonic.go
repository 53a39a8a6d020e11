package host

import (
	"context"
	"sync/atomic"

	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// A query that accepts an old state (QuerySerializable) can show an older state than its caller has
// seen already. There are two reasons. A node may report the outcome of a command that it has
// forwarded to the leader before its own replica has applied that command. And it may answer one
// query from one replica, and the next from another that is further behind, even the leader's.
//
// A Group value is a handle on a group, and a monotonic handle is one that prevents this. Its
// watermark (Group.seen) remembers the highest log index and term on which any of its results was
// based. That index is the floor: a replica may answer a query only if it has applied the log up to
// the floor. Commands are not slowed down by this. Only a query whose replica is below the floor
// waits for that replica, or goes to another.

// watermark is the highest index and term that a monotonic handle has observed. Other handles have
// a nil watermark, which remembers nothing.
type watermark struct{ index, term atomic.Uint64 }

func (s *watermark) raise(index Index, term Term) {
	if s != nil {
		syncutil.StoreMax(&s.index, uint64(index))
		syncutil.StoreMax(&s.term, uint64(term))
	}
}

// minLevel returns the index that a replica must have applied before it may answer a query.
func (s *watermark) minLevel() Index {
	if s == nil {
		return 0
	}
	return Index(s.index.Load())
}

// Monotonic returns a new handle on the group, whose QuerySerializable sees every command that was
// applied through that handle.
func (g *Group) Monotonic() *Group {
	return &Group{host: g.host, id: g.id, name: g.name, seen: new(watermark)}
}

// Term returns the term of this node's replica, or 0 if the node has no replica.
func (g *Group) Term() Term {
	s, _ := g.host.engine.GroupStatus(g.id)
	if g.seen == nil {
		return s.Term
	}
	g.seen.raise(0, s.Term)
	return Term(g.seen.term.Load())
}

// hasApplied reports whether the local replica has applied the index floor. If the replica is in
// service, hasApplied waits for up to a heartbeat interval, since the leader's message that commits
// the index is usually on its way.
func (g *Group) hasApplied(ctx context.Context, minLevel Index) bool {
	s, _ := g.host.engine.GroupStatus(g.id)
	if s.Applied >= minLevel {
		g.seen.raise(s.Applied, s.Term)
		return true
	}
	// Waiting is useless if the replica is out of service, or if it lacks commits and has no leader
	// that could send them.
	if !s.Condition.Serves() || (s.Leader == wire.NoNode && s.Commit < minLevel) {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, g.host.cfg.Heartbeat)
	defer cancel()
	return g.Wait(ctx, minLevel) == nil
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
// While the local replica was in service, the node's clients may have read any state up to its
// commit index. That may have been before a restart, so that this handle has no record of it.
// Another replica must not show them an older state.
func (g *Group) recordOutage() {
	if s, _ := g.host.engine.GroupStatus(g.id); g.seen != nil && s.Err != nil {
		stored, _ := g.host.dir.Log.State(g.id)
		g.seen.raise(max(s.Commit, stored.HardState.Commit), 0)
	}
}

// readMode says how current the answer to a query must be.
type readMode uint8

const (
	// linearizableRead asks for an answer that reflects every acknowledged command.
	linearizableRead readMode = iota
	// serializableRead lets a replica answer from its own state, without asking the leader.
	serializableRead
)

// queryAt sends a query to the replica on the node at. It refuses the answer to a serializable
// query if that answer is below the handle's floor.
func (g *Group) queryAt(ctx context.Context, at NodeID, request []byte, mode readMode) ([]byte, error) {
	stale := mode == serializableRead
	g.recordOutage()
	minLevel := g.seen.minLevel()
	result, err := g.host.engine.ReadAt(ctx, at, g.id, request, stale)
	if err != nil || g.seen == nil {
		return result.Value, err
	}
	if stale && result.Index < minLevel {
		return nil, &Error{
			Code:   wire.CodeUnreachable,
			Group:  g.id,
			Detail: "the replica on node " + at.String() + " is behind what this node has already served",
		}
	}

	g.seen.raise(result.Index, result.Term)
	// result.Index was taken before the query ran, so a stale answer may reflect later commands.
	// Ask again for the replica's position (its applied index and term), so that the watermark
	// covers those commands too.
	if stale {
		p, err := g.positionAt(ctx, at)
		if err != nil {
			return nil, &Error{Code: wire.CodeUnreachable, Group: g.id, Cause: err}
		}
		g.seen.raise(p.Applied, p.Term)
	}
	return result.Value, nil
}
