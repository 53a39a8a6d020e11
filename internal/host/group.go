package host

import (
	"context"
	"errors"
	"time"

	"flotilla/internal/host/cluster/catalogsync"
	"flotilla/internal/util/backoff"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// Group is one Raft group as seen from this node, whether a replica is hosted here or not. All
// methods are safe for concurrent use. Get a Group from Host.Group, since the zero value does
// not work.
//
// A Group is only a handle, and each call finds its own way to the group. If this node has a
// replica that is in service, the call goes to that replica, which forwards it to the leader if
// needed. Otherwise the call looks up the group's members in the catalog, and asks them one by one.
// It turns to the next member only if the last one certainly did nothing, so a command is never
// applied twice.
//
// A handle that Monotonic has made also remembers the highest log index that it has seen, so that
// its serializable reads never go back in time.
type Group struct {
	host *Host
	id   GroupID
	seen *watermark // the highest index and term observed; nil unless made by Monotonic
	// name is set in a handle that namedHandle has made, and outlasts the group.
	name string
	// unheld is set in a handle that Unheld has made.
	unheld bool
}

// Group returns a handle on group id.
func (h *Host) Group(id GroupID) *Group { return &Group{host: h, id: id} }

// Groups returns the ids of all groups of the cluster that were not deleted, group 0 first.
func (h *Host) Groups() []GroupID {
	var ids []GroupID
	for g := range h.View().Live() {
		ids = append(ids, g.ID)
	}
	return ids
}

// GroupFor returns the group that key is routed to.
func (h *Host) GroupFor(key []byte) *Group {
	return h.Group(h.View().Routing.Of(key))
}

// ID is the group's id.
func (g *Group) ID() GroupID { return g.id }

// Query has the group's state machine answer request, linearizably: the answer reflects every
// command that was acknowledged anywhere before the call.
func (g *Group) Query(ctx context.Context, request []byte) ([]byte, error) {
	response, err := g.query(ctx, request)
	return response, g.confirmUnknown(ctx, err)
}

// QueryWait is Query for a caller that would rather wait than be refused.
func (g *Group) QueryWait(ctx context.Context, request []byte) ([]byte, error) {
	return retryUntilDone(ctx, g, func() ([]byte, error) { return g.Query(ctx, request) })
}

func (g *Group) query(ctx context.Context, request []byte) ([]byte, error) {
	if err := g.awaitFounding(ctx); err != nil {
		return nil, err
	}
	if err := g.refuseIfHeld(ctx); err != nil {
		return nil, err
	}
	entry, _ := g.host.View().PeekGroup(g.id)
	// The local replica answers if it is in service, and has applied the index at which it joined
	// the group (SinceOf). Before that it is still catching up. After the query, recordLocalRead
	// makes a handle from Monotonic remember how far the replica has come.
	if g.host.engine.HasApplied(g.id, entry.SinceOf(g.host.NodeID())) {
		defer g.recordLocalRead()
		return g.host.engine.Query(ctx, g.id, request)
	}
	return tryOtherMembers(g, func(to NodeID) ([]byte, error) {
		return g.queryAt(ctx, to, request, linearizableRead)
	})
}

// QueryStale answers request from this node's replica, however far behind that is.
func (g *Group) QueryStale(ctx context.Context, request []byte) ([]byte, error) {
	if err := g.refuseIfUndecided(ctx); err != nil {
		return nil, err
	}
	if err := g.refuseIfHeld(ctx); err != nil {
		return nil, err
	}
	if g.inService() {
		defer g.recordLocalRead()
		response, err := g.host.engine.QueryStale(ctx, g.id, request)
		return response, g.confirmUnknown(ctx, err)
	}
	return g.queryAnywhere(ctx, request)
}

// Wait blocks until this node's replica has applied the group's log up to index.
func (g *Group) Wait(ctx context.Context, index Index) error {
	if err := g.awaitReplica(ctx); err != nil {
		return err
	}
	w, err := g.host.engine.Watch(g.id)
	if err != nil {
		return err
	}
	return w.Wait(ctx, index)
}

// Snapshot makes this node's replica write a snapshot of all that it has applied, and returns its
// index when it is durable.
func (g *Group) Snapshot(ctx context.Context) (Index, error) {
	if err := g.awaitReplica(ctx); err != nil {
		return 0, err
	}
	s, err := g.host.engine.MakeSnapshot(ctx, g.id)
	return s.Index, err
}

// hasLocalReplica reports whether a replica of the group is hosted here.
func (g *Group) hasLocalReplica() bool {
	_, here := g.host.engine.GroupStatus(g.id)
	return here
}

// inService reports whether a replica of the group is hosted here and is not out of service.
func (g *Group) inService() bool {
	c := g.host.engine.Condition(g.id)
	return c != multiraft.Absent && c != multiraft.OutOfService
}

// TransferLeader hands the leadership of a group to another of its voters.
func (g *Group) TransferLeader(ctx context.Context, to NodeID) error {
	return g.host.Admin().TransferLeader(ctx, g.id, to)
}

// awaitReplica blocks while this node is to have a replica of the group and has not created it yet.
func (g *Group) awaitReplica(ctx context.Context) error {
	delays := backoff.New(time.Millisecond, g.host.cfg.Heartbeat)
	for !g.hasLocalReplica() {
		if err := g.catchUpIfUnknown(ctx); err != nil {
			return err
		}
		if entry, _ := g.host.View().FindGroup(g.id); !entry.Hosted(g.host.NodeID()) {
			break
		}
		if err := g.sleep(ctx, delays.Next(), errors.New("the local replica has not been created yet")); err != nil {
			return err
		}
	}
	return nil
}

// sleep waits for d, between two attempts of a call. If ctx ends first, it returns CodeNoLeader
// with lastErr, the error of the last attempt, as a cause. If the node stops, it returns
// CodeStopped.
func (g *Group) sleep(ctx context.Context, d time.Duration, lastErr error) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return &Error{
			Code:  wire.CodeNoLeader,
			Group: g.id,
			Cause: errors.Join(context.Cause(ctx), lastErr),
		}
	case <-g.host.ctx.Done():
		return &Error{Code: wire.CodeStopped, Group: g.id}
	}
}

// catchUpIfUnknown brings the catalog here up to date if it has never heard of the group, which
// another node may have just created.
func (g *Group) catchUpIfUnknown(ctx context.Context) error {
	if _, found := g.host.View().FindGroup(g.id); found {
		return nil
	}
	if err := g.host.CatchUp(ctx, catalogsync.ModeOf(ctx)); err != nil {
		return &Error{
			Code:   wire.CodeOf(err),
			Group:  g.id,
			Cause:  err,
			Detail: "this node does not know the group and cannot ask whether it exists",
		}
	}
	return nil
}

// confirmUnknown double-checks an error with CodeUnknownGroup, because callers take that code as
// final. A node gives that code whenever it has no replica of the group. confirmUnknown returns the
// error only if the cluster really has no such group. If the replicas are only being created or
// moved, it returns a retryable error instead. Other errors pass unchanged.
func (g *Group) confirmUnknown(ctx context.Context, err error) error {
	if err == nil || wire.CodeOf(err) != wire.CodeUnknownGroup {
		return err
	}
	if err := g.catchUpIfUnknown(ctx); err != nil {
		return err
	}
	if !g.inCatalog() {
		return err
	}
	return &Error{
		Code:   wire.CodeNoLeader,
		Group:  g.id,
		Detail: "its replicas are being created or moved: try again",
	}
}

// inCatalog reports whether this node's catalog has the group, and does not list it as deleted.
func (g *Group) inCatalog() bool {
	entry, found := g.host.View().PeekGroup(g.id)
	return found && !entry.Deleted
}
