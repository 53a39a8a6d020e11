package host

import (
	"context"
	"errors"
	"fmt"
	"time"

	"flotilla/catalog"
	"flotilla/internal/host/cluster/catalogsync"
	"flotilla/internal/host/steward"
	"flotilla/internal/util/backoff"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// openElections is for how many election timeouts awaitOpenOrDeleted begins further attempts.
const openElections = 4

// catchUpService has a node make a linearizable read of a group, without a query.
var catchUpService = peerrpc.NewService("flotilla.catch-up", peerrpc.GroupID, peerrpc.Empty)

// EnsureNamedGroup returns the group that has name, and first creates it if there is none.
func (h *Host) EnsureNamedGroup(ctx context.Context, name string, spec steward.GroupSpec) (*Group, error) {
	id, err := h.Admin().EnsureNamedGroup(ctx, name, spec, h.awaitOpenOrDeleted)
	if err != nil {
		return nil, err
	}
	stewardHost{h}.AwaitLeader(ctx, id)
	return h.namedHandle(id, name), nil
}

// NamedGroup returns the group that has name.
func (h *Host) NamedGroup(ctx context.Context, name string) (*Group, error) {
	if id, found := h.findNamed(name); found {
		return h.namedHandle(id, name), nil
	}
	if catalog.CheckGroupName(name) != nil {
		return nil, steward.NoGroup(name)
	}
	if err := h.CatchUp(ctx, catalogsync.ModeOf(ctx)); err != nil {
		return nil, err
	}
	id, found := h.findNamed(name)
	if !found {
		return nil, steward.NoGroup(name)
	}
	return h.namedHandle(id, name), nil
}

// NamedGroups returns the named groups of a kind, sorted by name.
func (h *Host) NamedGroups(ctx context.Context, kind string) ([]*Group, error) {
	rows, err := h.Admin().NamedGroups(ctx, kind)
	var groups []*Group
	for _, row := range rows {
		if !h.isClosedHere(row.ID) {
			groups = append(groups, h.namedHandle(row.ID, row.PlainName))
		}
	}
	return groups, err
}

// namedHandle returns a handle on the group id, whose name is known.
func (h *Host) namedHandle(id GroupID, name string) *Group {
	return &Group{host: h, id: id, name: name}
}

// Name returns the name of a named group, and "" for any other.
func (g *Group) Name() string {
	if g.name != "" {
		return g.name
	}
	entry, _ := g.host.View().PeekGroup(g.id)
	return entry.PlainName
}

// findNamed looks name up in this node's catalog. It does not find a group whose replica here is
// closed, because a replica hears of a deletion before the catalog does.
func (h *Host) findNamed(name string) (GroupID, bool) {
	id, found := h.View().NamedGroup(name)
	return id, found && !h.isClosedHere(id)
}

// isClosedHere reports whether this node's replica of group id shows that a deletion has closed it.
func (h *Host) isClosedHere(id GroupID) bool {
	if h.engine.Condition(id) != multiraft.OutOfService {
		return false
	}
	s, _ := h.engine.GroupStatus(id)
	return errors.Is(s.Err, multiraft.ErrGroupClosed)
}

// awaitOpenOrDeleted implements steward.OpenCheck. A linearizable read is the evidence, because a
// closed group answers none.
func (h *Host) awaitOpenOrDeleted(ctx context.Context, id GroupID) error {
	g := h.Group(id)
	deadline := time.Now().Add(openElections * h.cfg.ElectionTimeout)
	delays := backoff.New(time.Millisecond, h.cfg.Heartbeat)
	for {
		err := g.CatchUp(ctx)
		if err == nil || !g.inCatalog() {
			return nil
		}
		// Only the text is kept. The code may be CodeUnknownGroup, which callers take as final.
		cause := fmt.Errorf("it exists, but has not confirmed that it still serves: %v", err)
		if time.Now().After(deadline) {
			return &Error{Code: wire.CodeNoLeader, Group: id, Cause: cause}
		}
		if err := g.sleep(ctx, delays.Next(), cause); err != nil {
			return err
		}
	}
}

// CatchUp makes a linearizable read at the replica that Query would use, without a query. It is
// exported for flotilla's own packages.
func (g *Group) CatchUp(ctx context.Context) error {
	entry, _ := g.host.View().PeekGroup(g.id)
	if g.host.engine.HasApplied(g.id, entry.SinceOf(g.host.NodeID())) {
		// With CodeNotLeader, the local replica says that it has stopped applying.
		if err := g.host.catchUpHere(ctx, g.id); wire.CodeOf(err) != wire.CodeNotLeader {
			return err
		}
	}
	_, err := catchUpService.CallMember(ctx, g, g.id)
	return err
}

// serveCatchUp answers catchUpService.
func (h *Host) serveCatchUp(ctx context.Context, _ NodeID, id GroupID) (peerrpc.None, error) {
	return peerrpc.None{}, h.catchUpHere(ctx, id)
}

// catchUpHere makes a linearizable read at this node's replica of group id.
func (h *Host) catchUpHere(ctx context.Context, id GroupID) error {
	w, err := h.engine.Watch(id)
	if err != nil {
		return err
	}
	return w.CatchUp(ctx)
}
