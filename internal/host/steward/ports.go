package steward

import (
	"context"

	"flotilla/catalog"
	"flotilla/internal/host/bootstrap"
	"flotilla/raft/wire"
)

// This file declares what a steward needs from the node that it runs on. The steward compares the
// catalog, which says where each group's replicas should be, with the replicas that the node has.
// It reads and changes the catalog through Meta, and the replicas through Engine.
//
// Engine is the part of the multi-Raft engine that a steward uses. It is safe for concurrent use.
// Errors are *wire.Error.
type Engine interface {
	// Held returns the groups that have a replica or a snapshot on this node. A group may be
	// listed twice.
	Held() []wire.GroupID
	// Changed returns the groups for which the result of Replica has changed since the last call.
	// It may omit a group if only the field Settled has changed.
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
	// Barrier commits an empty entry in a group that this node leads.
	Barrier(ctx context.Context, g wire.GroupID) error
	// Transfer hands the leadership of g over to the node to.
	Transfer(ctx context.Context, g wire.GroupID, to wire.NodeID) error
}

// ReplicaAsker is an Engine that can ask other nodes about their replicas, as that of a real node
// can. With the simulator's Engine, a steward judges by the local replicas alone.
type ReplicaAsker interface {
	// ServesAt returns nil if the node at, which may be this one, answers that its replica of g is
	// in service.
	ServesAt(ctx context.Context, at wire.NodeID, g wire.GroupID) error
}

// Replica describes the state of one replica on this node.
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
	// Stateless says that the replica has lost its state machine's data, and is out of service
	// until it has fetched a peer's. It is not Damaged, because its log is intact.
	Stateless bool
	// Refusing lists the nodes that have answered this replica's messages by saying that they do
	// not serve the group.
	Refusing []wire.NodeID
	// Unfit lists the followers that should not get the leadership, for example because they have
	// declined it. It is meaningful only if this replica leads.
	Unfit []wire.NodeID
	// Behind are the members that are known to be behind.
	Behind []wire.NodeID
	// Closed says that the group was closed through its log, as the first step of its deletion. The
	// replica is then out of service.
	Closed bool
}

// Meta is the steward's access to group 0. The node must have each command for that group checked
// by Steward.Vet before it is proposed.
type Meta interface {
	bootstrap.Meta
	// CatchUp returns once this node has applied all that was committed before the call. A request
	// that only reads may have asked for less (catalogsync.WithMode).
	CatchUp(ctx context.Context) error
	// SubmitHere queues a command for group 0's log without blocking, and never forwards it to
	// another node. The returned function waits for the outcome, and fails if this node does
	// not lead.
	SubmitHere(ctx context.Context, command []byte) (wait func() error)
}

// Base is the point at which a node that joins the cluster begins its log of group 0. The node
// needs no entries up to Index, whose term is Term.
type Base struct {
	Index wire.Index
	Term  wire.Term
	// Members is the membership in effect at Index.
	Members wire.Membership
}
