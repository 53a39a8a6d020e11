package host

import (
	"context"

	"flotilla/internal/format/record"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
)

// Position is the progress of one replica.
type Position struct {
	Leader          NodeID
	Term            Term
	Commit, Applied Index
}

// positionReply is a Position as it travels between nodes. Its fields are the wire format, which
// nodes of other versions read. So unlike Position, it must never get another field.
type positionReply struct {
	Leader          NodeID
	Term            Term
	Commit, Applied Index
}

// positionService asks a node for the position of its replica of a group.
var positionService = peerrpc.NewService(
	"flotilla.position", peerrpc.GroupID, peerrpc.Record[positionReply](new(record.Codec)),
)

// Position returns the position of this node's replica of the group.
func (g *Group) Position(ctx context.Context) (Position, error) {
	if s, here := g.host.engine.GroupStatus(g.id); here && s.Err == nil {
		return Position{s.Leader, s.Term, s.Commit, s.Applied}, nil
	}
	// A handle made by Monotonic remembers the highest index and term that it has observed, in
	// g.seen. Record the term of the reply there. The 0 leaves the index as it is.
	p, err := positionService.CallMember(ctx, g, g.id)
	g.seen.raise(0, p.Term)
	return Position(p), err
}

// positionAt returns the position of the replica at the given node. Like Position, it records the
// term of the reply in g.seen.
func (g *Group) positionAt(ctx context.Context, node NodeID) (Position, error) {
	p, err := positionService.Call(ctx, g.host, node, g.id)
	g.seen.raise(0, p.Term)
	return Position(p), err
}

// servePosition answers positionService with the position of the local replica of group id.
func (h *Host) servePosition(_ context.Context, _ NodeID, id GroupID) (positionReply, error) {
	s, here := h.engine.GroupStatus(id)
	if !here {
		return positionReply{}, &Error{Code: wire.CodeUnknownGroup, Group: id}
	}
	return positionReply{s.Leader, s.Term, s.Commit, s.Applied}, s.Err
}
