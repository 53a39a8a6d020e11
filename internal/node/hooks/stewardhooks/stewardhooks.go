// Package stewardhooks declares the methods that the steward calls beyond its released interfaces,
// which cannot grow. It is the part of package hooks that the steward can import.
//
// A program may give the steward a value that lacks such a method, so the steward asks for each
// interface by a type assertion, and does without it in silence. That must never happen to
// flotilla's own values. So the steward asserts only to these types, and those values are checked
// against them at compile time.
package stewardhooks

import (
	"context"

	"flotilla/raft/wire"
)

// Keyspaces lists what the steward looks for in its Restorer. Lag is steward.BackupLag, which this
// package cannot import.
type Keyspaces[Lag any] interface {
	Sealer
	Retirer
	RetirementReporter
	Resumer
	NameReuser
	HostLister
	LagReporter[Lag]
}

// Sealer stops a keyspace that is about to be deleted or set aside. Without it, a successor may
// take the name at the same moment.
type Sealer interface {
	// SealForRemoval seals a keyspace for no successor, if it has a quorum. It first waits briefly
	// for the end of another seal, and fails if that stays. lift undoes the seal, if the keyspace
	// still has its name.
	SealForRemoval(wire.GroupID) (lift func(), _ error)
}

// Retirer stops and allows the writes of a keyspace that is set aside, by commands in the
// keyspace's own log. Without it, such a keyspace is not retired.
type Retirer interface {
	Retire(context.Context, wire.GroupID) bool
	Unretire(context.Context, wire.GroupID) error
}

// RetirementReporter is asked before the deletion of a keyspace that a restore has replaced.
// Without it, the steward never deletes such a keyspace.
type RetirementReporter interface {
	// Retired reports whether the keyspace confirms that it takes no more writes.
	Retired(context.Context, wire.GroupID) bool
}

// Resumer resumes a keyspace that is set aside. Without it, no such keyspace can be resumed.
type Resumer interface {
	// ResumeAsCopy puts a live copy in the place of the keyspace, through Replacement.Resumes.
	ResumeAsCopy(ctx context.Context, id wire.GroupID, name string) error
}

// NameReuser is asked before a name is refused for its reservation.
type NameReuser interface {
	// ReusesNames reports whether any keyspace may have any free name, as in `flotilla dev`.
	ReusesNames() bool
}

// HostLister is asked before a new tenant gets a name. Without it, only the hosts in this node's
// certificate are protected.
type HostLister interface {
	// Hosts returns the host names by which clients reach the etcd ports of the cluster, with the
	// wildcards in their certificates. It may wait briefly for other nodes.
	Hosts() []string
}

// LagReporter is asked before the deletion of a keyspace. Without it, no deletion waits.
type LagReporter[Lag any] interface {
	// BackupLag says what the continuous backup lacks of the keyspace.
	BackupLag(context.Context, wire.GroupID) Lag
}

// ReplicaAsker is an Engine that can ask other nodes about their replicas, as that of a real node
// can. With any other Engine, a steward judges by the local replicas alone.
type ReplicaAsker interface {
	// ServesAt returns nil if the node at, which may be this one, answers that its replica of g is
	// in service.
	ServesAt(ctx context.Context, at wire.NodeID, g wire.GroupID) error
}
