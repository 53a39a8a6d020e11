package steward

import (
	"context"

	"flotilla/catalog"
	"flotilla/catalog/birth"
	"flotilla/raft/wire"
)

// Engine is the part of the multi-Raft engine that a steward uses. It is safe for concurrent
// use. Errors are *wire.Error.
type Engine interface {
	// Held returns the groups that have a replica or a snapshot on this node. A group may be
	// listed twice.
	Held() []wire.GroupID
	// Changed returns the groups whose Replica has changed since the last call. A change of Settled
	// need not count.
	Changed() []wire.GroupID
	// Replica returns this node's replica of a group, if it has one.
	Replica(wire.GroupID) (Replica, bool)
	// HasSnapshot reports whether this node holds a snapshot of a group.
	HasSnapshot(wire.GroupID) bool
	// Create durably creates this node's replica of g. It returns nil if the replica exists.
	Create(ctx context.Context, g *catalog.Group) error
	// Remove stops this node's replica of a group and deletes its log. It returns nil if there is
	// no replica.
	Remove(ctx context.Context, g wire.GroupID) error
	// Change proposes a membership change to the group's leader.
	Change(ctx context.Context, g wire.GroupID, set wire.ChangeSet) error
	// Barrier commits an empty entry of a group that is led here.
	Barrier(ctx context.Context, g wire.GroupID) error
	// Transfer hands the leadership over.
	Transfer(ctx context.Context, g wire.GroupID, to wire.NodeID) error
}

// Replica is one replica of this node.
type Replica struct {
	Group wire.GroupID
	// Leads says that this replica is the leader. Settled says that the leader has not changed for
	// a while.
	Leads, Settled bool
	// Leaderless says that this replica knows no leader.
	Leaderless bool
	// Members is the membership in effect at this replica.
	Members wire.Membership
	// Out says that the replica is out of service. Damaged says that the cause is lost or
	// corrupt data.
	Out, Damaged bool
	// Stateless says that it is out of service until it has fetched a peer's state. It is not
	// Damaged, because its log is intact.
	Stateless bool
	// Refusing are the nodes that answer that they do not serve the group.
	Refusing []wire.NodeID
	// Unfit are the followers that are ineligible to lead because they decline it, if this
	// replica leads.
	Unfit []wire.NodeID
	// Behind are the members that are known to be behind.
	Behind []wire.NodeID
	// Closed says that the group was closed through its log, as the first step of its deletion. The
	// replica is then out of service.
	Closed bool
}

// Meta is group 0 as a steward uses it. Steward.Vet must be the Vet of that group.
type Meta interface {
	birth.Meta
	// CatchUp returns once this node has applied all that was committed before the call.
	CatchUp(ctx context.Context) error
	// SubmitHere queues a command for the log without blocking. If this node does not lead,
	// wait fails.
	SubmitHere(ctx context.Context, command []byte) (wait func() error)
}

// Base says where the log of a joiner's group 0 begins.
type Base struct {
	Index wire.Index
	Term  wire.Term
	// Members is the membership in effect at Index.
	Members wire.Membership
}
