// Package machines creates the state machine of each replica, and decides whether it is safe to
// use. A machine may come from the program that embeds flotilla. It may then serve two groups by
// mistake, hold state that this node did not write, or be too old for the cluster's commands.
//
// # Files
//
//	registry.go      Registry, and the interfaces that a machine may implement
//	groupconfig.go   the configuration with which the engine runs a replica
//	create.go        calling the constructor, and admitting its machine
//	disk.go          opening and releasing the machines whose directories the node owns
//	diskmachine.go   such a machine as the engine sees it
//	foreignstate.go  which state the node has written, and so may erase
//	initialstate.go  comparing the states with which the replicas began
//	shared.go        one machine for several groups
//	deleted.go       the machine of a group whose deletion was interrupted
//	methods.go       warning of optional methods that have a wrong signature
//	version.go       keeping an old program from new commands, kinds and states
package machines

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"

	"flotilla/internal/host/config"
	"flotilla/internal/host/datadir"
	"flotilla/internal/host/replica/hashcheck"
	"flotilla/internal/host/replica/machinestate"
	"flotilla/internal/host/replica/sharing"
	"flotilla/internal/util/guard"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// These interfaces are identical to those of package flotilla, which documents them.
type (
	StateMachine      = config.StateMachine
	Snapshotter       = multiraft.Snapshotter
	ConcurrentQuerier = multiraft.ConcurrentQuerier
	ContextQuerier    = multiraft.ContextQuerier
	Comparable        = multiraft.Comparable

	Durable interface {
		Snapshotter
		Applied() wire.Index
	}
	Sized interface {
		Durable
		StateSize() int64
	}
	StateReporter interface {
		Durable
		HasState() bool
	}
	Shared interface {
		StateMachine
		SharedByGroups()
	}
)

// Env is what a Registry needs from its node, besides the data directory.
type Env struct {
	// Lifetime ends when the node begins to close.
	Lifetime context.Context
	// AlertLog is the same as Logger, or the default logger if the program has set none.
	Logger, AlertLog *slog.Logger
	Guard            *guard.Guard
	Calls            *peerrpc.Exchange
	Snapshots        *snapshotstream.Shelf
	Checker          *hashcheck.Checker
	// Metadata is the machine of group 0, and VetMetadata checks its commands.
	Metadata    Durable
	VetMetadata func(command []byte) error
	// HasLostDisk reports whether the node has bootstrapped, and has then learned that it is a
	// member that has lost its data directory.
	HasLostDisk func() bool
}

// Registry creates the machines of one node. Its methods are safe for concurrent use.
type Registry struct {
	dir *datadir.Dir
	env Env
	// restores records from which snapshot each machine was last restored.
	restores *machinestate.RestoreNotes
	// engine is set by AddStoredGroups, before there is any machine.
	engine *multiraft.Engine

	// directories are those of the machines of Config.DiskKinds, and disks has their *diskSlot by
	// group. No such machine is opened once isClosed is set.
	directories machinestate.Directories
	disks       sync.Map
	isClosed    atomic.Bool

	// types has the types of the machines created so far.
	types sync.Map
	// users detects groups that share one machine.
	users sharing.Users
	// sized has, as its keys, the groups whose machine here is Sized.
	sized sync.Map
	// machineTypes has the machinestate.MachineType of each group's machine.
	machineTypes sync.Map
	// initialStates has, by group, a copy of what the machine held before its first command. An
	// entry stays until it has been compared with those of the peers.
	initialStates sync.Map
	// waiting has, by group, the waitingMachine that was refused with errMayBeOwn.
	waiting sync.Map
}

// Open returns the Registry of dir, and lets it answer its peers.
func Open(dir *datadir.Dir, env Env) (*Registry, error) {
	restores, err := machinestate.OpenRestoreNotes(dir.Config.Dir, dir.Identity.Generation, dir.Log, env.Logger)
	if err != nil {
		return nil, err
	}
	r := &Registry{dir: dir, env: env, restores: restores, directories: machinestate.DirectoriesIn(dir.Config.Dir)}
	initialSizeService.Serve(env.Calls, r.serveInitialSize)
	return r, nil
}

// Restores returns the record of the snapshot from which each machine was last restored.
func (r *Registry) Restores() *machinestate.RestoreNotes { return r.restores }

// IsSized reports whether the machine of group id on this node is Sized.
func (r *Registry) IsSized(id wire.GroupID) bool {
	_, sized := r.sized.Load(id)
	return sized
}

// TypeOf returns the type that the machine of group id had when it was created.
func (r *Registry) TypeOf(id wire.GroupID) machinestate.MachineType {
	if t, found := r.machineTypes.Load(id); found {
		return t.(machinestate.MachineType)
	}
	return machinestate.UnknownMachine
}

// SizedGroups yields the groups whose machine on this node is Sized.
func (r *Registry) SizedGroups(yield func(wire.GroupID) bool) {
	r.sized.Range(func(id, _ any) bool { return yield(id.(wire.GroupID)) })
}

// Forget is called when the replica of group id has been removed from this node.
//
// It also erases a directory that the engine has had no machine for: that of an import which has
// failed, or of a kind that is no longer one of Config.DiskKinds.
func (r *Registry) Forget(id wire.GroupID) {
	r.users.Remove(id)
	r.sized.Delete(id)
	r.machineTypes.Delete(id)
	if err := r.eraseDirectory(id); err != nil {
		r.env.Logger.Warn("the files of a former replica cannot be removed", "group", id, "error", err)
	}
}
