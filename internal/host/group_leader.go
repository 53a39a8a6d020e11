package host

import (
	"context"
	"slices"
	"sync"
	"time"

	"flotilla/catalog"
	"flotilla/internal/util/backoff"
	"flotilla/raft/wire"
)

// WaitLeader blocks until the group has a leader, and returns it.
func (g *Group) WaitLeader(ctx context.Context) (NodeID, error) {
	delays := backoff.New(time.Millisecond, g.host.cfg.Heartbeat)
	for {
		// A replica in service learns of the leader by itself. Only other nodes have to be polled.
		g.awaitStatus(ctx, func() bool {
			s, here := g.host.engine.GroupStatus(g.id)
			return !here || s.Err != nil || s.Leader != wire.NoNode
		})
		leader, err := g.leader(ctx)
		if err == nil {
			return leader, nil
		}
		// confirmUnknown leaves CodeUnknownGroup in err only if the cluster really has no such
		// group. Give up in that case. Otherwise wait, and try again. sleep returns nil, unless ctx
		// ends or the node stops.
		err = g.confirmUnknown(ctx, err)
		if wire.CodeOf(err) != wire.CodeUnknownGroup {
			err = g.sleep(ctx, delays.Next(), err)
		}
		if err != nil {
			return wire.NoNode, err
		}
	}
}

// leader returns the leader that the local replica knows. If no replica is in service here, it asks
// the group's members in turn, until one says that it is the leader.
func (g *Group) leader(ctx context.Context) (NodeID, error) {
	switch s, here := g.host.engine.GroupStatus(g.id); {
	case g.host.closing.Load():
		return wire.NoNode, &Error{Code: wire.CodeStopped, Group: g.id}
	case g.id != wire.MetadataGroup && g.host.BelowMinLevel():
		return wire.NoNode, g.host.MinLevelErr()
	case !here || s.Err != nil:
		return g.leaderElsewhere(ctx)
	case s.Leader == wire.NoNode:
		return wire.NoNode, &Error{Code: wire.CodeNoLeader, Group: g.id}
	case g.isHeldAsSoleVoter():
		return wire.NoNode, g.host.heldError(g.id)
	default:
		return s.Leader, nil
	}
}

// leaderElsewhere asks the other members in turn, until one says that it is the leader.
func (g *Group) leaderElsewhere(ctx context.Context) (NodeID, error) {
	return tryOtherMembers(g, func(at NodeID) (NodeID, error) {
		return at, g.host.engine.LeadsAt(ctx, at, g.id)
	})
}

// LimitLeaders restricts the voters to which this node hands the group's leadership, when it
// balances the leaders among the nodes or moves them to their preferred zones.
func (g *Group) LimitLeaders(allowed []NodeID) {
	if allowed == nil {
		g.host.allowedLeaders.Delete(g.id)
	} else {
		g.host.allowedLeaders.Store(g.id, slices.Clone(allowed))
	}
}

// barredLeaders returns the voters that Group.LimitLeaders rules out.
func (h *Host) barredLeaders(s GroupStatus) []NodeID {
	stored, limited := h.allowedLeaders.Load(s.ID)
	if !limited {
		return nil
	}
	allowed, self := stored.([]NodeID), h.NodeID()
	barred := slices.DeleteFunc(slices.Clone(s.Voters), func(n NodeID) bool {
		return n == self || slices.Contains(allowed, n)
	})
	node, _ := h.View().Topology.Find(self)
	// A draining node must give up the leadership, so it ignores a limit that bars all
	// other voters.
	if node.State == catalog.NodeDraining && len(barred) == len(s.Voters)-1 {
		return nil
	}
	return barred
}

// HandOver transfers the group's leadership from this node, which must be the leader, to another
// voter.
func (g *Group) HandOver(ctx context.Context, to NodeID) error {
	if g.ledTerm() == 0 {
		return &Error{Code: wire.CodeNotLeader, Group: g.id}
	}
	return g.host.engine.TransferLeader(ctx, g.id, to)
}

// ledTerm returns the term in which this node leads the group, or 0 if it does not.
func (g *Group) ledTerm() Term {
	s, here := g.host.engine.GroupStatus(g.id)
	if !here || s.Err != nil || s.Leader != g.host.NodeID() {
		return 0
	}
	return s.Term
}

// awaitStatus blocks until reached returns true, ctx ends, or the node closes. reached may depend
// only on the group's row in the catalog, and on those fields of the local replica's status that a
// multiraft.Feed tracks.
func (g *Group) awaitStatus(ctx context.Context, reached func() bool) {
	for !reached() {
		changed, _ := g.host.statusWaiters.LoadOrStore(g.id, make(chan struct{}))
		if reached() { // the change has come before the channel was stored
			return
		}
		select {
		case <-changed.(chan struct{}):
		case <-ctx.Done():
			return
		case <-g.host.ctx.Done():
			return
		}
	}
}

// wakeStatusWaiters wakes the callers of awaitStatus whose replica or row has changed, until the
// node closes.
func (h *Host) wakeStatusWaiters() {
	var rows sync.WaitGroup
	defer rows.Wait()
	rows.Go(h.wakeRowWaiters)

	feed := h.engine.Follow()
	defer feed.Close()
	for {
		select {
		case <-feed.Changed():
		case <-h.ctx.Done():
			return
		}
		for _, id := range feed.Take() {
			h.wakeWaitersOf(id)
		}
	}
}

// wakeRowWaiters is the part of wakeStatusWaiters that follows the catalog. It compares two views
// only if somebody waits, since that takes time with many groups.
func (h *Host) wakeRowWaiters() {
	last := new(catalog.View)
	for view := range h.Topology(h.ctx) {
		if h.hasStatusWaiters() {
			for row := range view.ChangedSince(last) {
				h.wakeWaitersOf(row.ID)
			}
			// A sweep may have removed a row that neither view has.
			if view.Spent != last.Spent {
				for id := range h.statusWaiters.Range {
					h.wakeWaitersOf(id.(GroupID))
				}
			}
		}
		last = view
	}
}

func (h *Host) hasStatusWaiters() bool {
	for range h.statusWaiters.Range {
		return true
	}
	return false
}

func (h *Host) wakeWaitersOf(id GroupID) {
	if changed, awaited := h.statusWaiters.LoadAndDelete(id); awaited {
		close(changed.(chan struct{}))
	}
}
