package host

import (
	"context"
	"errors"
	"slices"
	"sync"

	"flotilla/internal/host/feed"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// batchBytes bounds the entries that one read of a log returns. A larger entry is returned alone.
const batchBytes = 1 << 20

// changesRequest asks a replica for the entries after a cursor. Its fields are the wire format.
type changesRequest struct {
	After feed.Cursor
	// Wait has a replica that is at the cursor wait for the next entry, for as long as it keeps up
	// with its group.
	Wait bool
	// Confirm has a replica that does not know the cursor find out whether the group does.
	Confirm bool
}

// changesReply is the answer to a changesRequest. Its fields are the wire format.
type changesReply struct {
	Finding finding
	Entries []wire.Entry // for foundEntries
}

// finding is what a replica says about a cursor. The numbers are part of the wire format.
type finding uint8

const (
	// foundEntries says that the replica has entries after the cursor.
	foundEntries finding = 1
	// foundEnd says that the cursor is that of the last entry which the replica has applied.
	foundEnd finding = 2
	// foundNoCursor says that the replica has not applied the cursor's entry. Either the replica is
	// behind or out of date, or the cursor is from a lost history.
	foundNoCursor finding = 3
	// foundOtherHistory says that the group has not committed the cursor's entry.
	foundOtherHistory finding = 4
	// foundCompacted says that the replica's log begins beyond the cursor.
	foundCompacted finding = 5
	// foundNoReplica says that the node has no log of the group.
	foundNoReplica finding = 6
)

// readLocalReplica answers a request from this node's replica, with about maxBytes of entries at
// most. An error says nothing about the cursor.
func (g *Group) readLocalReplica(ctx context.Context, request changesRequest, maxBytes int) (changesReply, error) {
	h := g.host
	if _, hasLog := h.dir.Log.State(g.id); !hasLog {
		return changesReply{Finding: foundNoReplica}, nil
	}
	replica, err := h.engine.Watch(g.id)
	if err != nil {
		return changesReply{}, err
	}
	after := request.After
	if replica.Applied() < after.Index && g.keepsUp() {
		// The cursor may come from another replica, and the entry is then usually on its way.
		briefly, cancel := context.WithTimeout(ctx, h.cfg.Heartbeat)
		_ = replica.Wait(briefly, after.Index) // readLog finds out whether it has come
		cancel()
	}

	reply, err := g.readLog(replica, after, maxBytes)
	if reply.Finding == foundNoCursor && request.Confirm {
		reply, err = g.confirmCursor(ctx, replica, after, maxBytes)
	}
	if reply.Finding == foundEnd && request.Wait {
		if err := g.awaitEntry(ctx, replica, after.Index+1); err != nil {
			return changesReply{}, err
		}
		return g.readLog(replica, after, maxBytes)
	}
	return reply, err
}

// readLog looks for the cursor in the applied part of the replica's log, and reads on from there.
func (g *Group) readLog(replica *multiraft.Watcher, after feed.Cursor, maxBytes int) (reply changesReply, err error) {
	h := g.host
	// The cluster may have gone on without this node, whose last entries would then be lost ones.
	if h.Err() != nil || h.membershipInDoubt() || g.Held() {
		return changesReply{}, &Error{Code: wire.CodeUnreachable, Group: g.id, Detail: "the node does not serve"}
	}
	applied := replica.Applied()
	if applied > replica.CommittedInLog() {
		return changesReply{}, &Error{Code: wire.CodeUnreachable, Group: g.id, Detail: "a snapshot is being installed"}
	}

	reply.Finding = foundNoCursor
	if after.Index <= applied {
		var term Term
		term, err = h.dir.Log.Term(g.id, after.Index)
		switch {
		case err != nil || term != after.Term:
		case after.Index == applied:
			reply.Finding = foundEnd
		default:
			reply.Finding = foundEntries
			reply.Entries, err = h.dir.Log.Entries(g.id, nil, after.Index+1, applied+1, maxBytes)
		}
	}

	switch {
	case replica.Err() != nil: // checked last, because the log may have been replaced meanwhile
		return changesReply{}, replica.Err()
	case errors.Is(err, wire.ErrCompacted):
		return changesReply{Finding: foundCompacted}, nil
	case err != nil:
		return changesReply{}, &Error{Code: wire.CodeStorage, Group: g.id, Detail: err.Error()}
	}
	return reply, nil
}

// confirmCursor is readLog after a linearizable read. A cursor is made only for a committed entry.
// So if the replica has applied all that the group had committed and still lacks that entry, a
// recovery or a restore has lost it.
func (g *Group) confirmCursor(
	ctx context.Context,
	replica *multiraft.Watcher,
	after feed.Cursor,
	maxBytes int,
) (changesReply, error) {
	// The limit keeps a replica that is far behind from holding up the reader.
	ctx, cancel := context.WithTimeout(ctx, 2*g.host.cfg.ElectionTimeout)
	defer cancel()
	if err := replica.CatchUp(ctx); err != nil {
		return changesReply{}, err
	}
	reply, err := g.readLog(replica, after, maxBytes)
	if reply.Finding == foundNoCursor {
		reply.Finding = foundOtherHistory
	}
	return reply, err
}

// awaitEntry blocks until the replica has applied index. It fails as soon as the replica does not
// keep up, since another may then have the entry. It uses no timer, and wakes no group.
func (g *Group) awaitEntry(ctx context.Context, replica *multiraft.Watcher, index Index) error {
	ctx, cancel := context.WithCancel(ctx)
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer cancel()
	watcher.Go(func() {
		defer cancel()
		g.awaitStatus(ctx, func() bool { return !g.keepsUp() })
	})
	if replica.Wait(ctx, index) != nil {
		return g.notKeepingUp()
	}
	return nil
}

func (g *Group) notKeepingUp() error {
	return &Error{Code: wire.CodeUnreachable, Group: g.id, Detail: "the replica does not keep up with its group"}
}

// keepsUp reports whether this node's replica can be expected to apply each new entry soon.
func (g *Group) keepsUp() bool {
	s, here := g.host.engine.GroupStatus(g.id)
	return here && s.Condition.Serves() && s.Leader != wire.NoNode && !slices.Contains(s.Behind, g.host.NodeID())
}
