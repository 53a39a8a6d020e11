package flotilla

import (
	"context"
	"errors"
	"time"

	"flotilla/raft/wire"
)

// WaitLeader blocks until the group has a leader, and returns it. It works with or without a replica on this node, and
// right after Admin.CreateGroup. A leader can fail at any moment, so the next request may still get a retryable error.
//
// Errors are *Error: CodeNoLeader when ctx ends, with the last obstacle as a cause; CodeUnknownGroup; CodeStopped.
func (g *Group) WaitLeader(ctx context.Context) (NodeID, error) {
	for pause := time.Millisecond; ; pause = min(2*pause, g.host.cfg.Heartbeat) {
		leader, err := g.leader(ctx)
		if err == nil {
			return leader, nil
		}
		if err = g.confirmUnknown(ctx, err); CodeOf(err) != CodeUnknownGroup {
			err = g.sleep(ctx, pause, err)
		}
		if err != nil {
			return wire.NoNode, err
		}
	}
}

// leader returns the leader that the replica here knows. Without one that serves, it asks the members.
func (g *Group) leader(ctx context.Context) (NodeID, error) {
	switch s, here := g.host.engine.GroupStatus(g.id); {
	case g.host.closing.Load():
		return wire.NoNode, &Error{Code: CodeStopped, Group: g.id}
	case !here || s.Err != nil:
		return elsewhere(g, func(at NodeID) (NodeID, error) { return at, g.host.engine.LeadsAt(ctx, at, g.id) })
	case s.Leader == wire.NoNode:
		return wire.NoNode, &Error{Code: CodeNoLeader, Group: g.id}
	default:
		return s.Leader, nil
	}
}

// awaitReplica blocks while this node is to have a replica of the group and has not made it yet.
func (g *Group) awaitReplica(ctx context.Context) error {
	for pause := time.Millisecond; !g.local(); pause = min(2*pause, g.host.cfg.Heartbeat) {
		if err := g.learn(ctx); err != nil {
			return err
		}
		if placed, _ := g.host.catalog.View().FindGroup(g.id); !placed.Hosted(g.host.identity.NodeID) {
			break
		}
		if err := g.sleep(ctx, pause, errors.New("the replica here is not made yet")); err != nil {
			return err
		}
	}
	return nil
}

// sleep waits for d. If ctx ends first, the error includes obstacle.
func (g *Group) sleep(ctx context.Context, d time.Duration, obstacle error) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return &Error{Code: CodeNoLeader, Group: g.id, Cause: errors.Join(context.Cause(ctx), obstacle)}
	case <-g.host.life.Done():
		return &Error{Code: CodeStopped, Group: g.id}
	}
}

// learn brings the catalog here up to date if it has never heard of the group, which another node may have just created.
func (g *Group) learn(ctx context.Context) error {
	if _, found := g.host.catalog.View().FindGroup(g.id); found {
		return nil
	}
	if _, err := g.host.engine.Query(ctx, wire.MetadataGroup, nil); err != nil {
		return &Error{Code: CodeOf(err), Group: g.id, Cause: err, Detail: "this node does not know the group and cannot ask whether it exists"}
	}
	return nil
}

// confirmUnknown lets CodeUnknownGroup, which is final, pass only if the cluster has no such group.
// If the replicas are only being made or moved, it returns a retryable error. Other errors pass unchanged.
func (g *Group) confirmUnknown(ctx context.Context, err error) error {
	if err == nil || CodeOf(err) != CodeUnknownGroup {
		return err
	}
	if err := g.learn(ctx); err != nil {
		return err
	}
	if placed, found := g.host.catalog.View().FindGroup(g.id); !found || placed.Deleted {
		return err
	}
	return &Error{Code: CodeNoLeader, Group: g.id, Detail: "its replicas are being made or moved: try again"}
}
