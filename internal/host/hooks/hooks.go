// Package hooks is the boundary between a node and its keyspaces. Package server/keyspaces is built
// on package flotilla, so the node cannot import it. It gets a value in Config.EtcdFiles instead,
// and [Keyspaces] declares all that it calls on that value.
package hooks

import (
	"cmp"
	"context"
	"errors"
	"log/slog"

	"flotilla/internal/admin/repairapi"
	"flotilla/internal/host/steward"
	"flotilla/internal/util/guard"
	"flotilla/raft/wire"
)

// Keyspaces lists all the methods that a node calls on Config.EtcdFiles. Package server/keyspaces
// asserts at compile time that it implements them. The first two parts are called by the steward,
// which creates and removes the node's replicas as the catalog demands.
type Keyspaces interface {
	steward.EtcdFiles
	steward.Restorer
	Storage
	Guarded
}

// Storage has the methods that the node calls directly, and not through its steward. Any goroutine
// may call them.
type Storage interface {
	// Identify tells the store of the keyspaces' files to which cluster they belong. The node calls
	// it before the first machine is created.
	Identify(cluster wire.ClusterID)
	// Scrub reads all files once to look for damage. It returns how many bytes it has read and how
	// many files are damaged, and reports those files itself. To limit its speed, it calls wait
	// with the size of each read, and stops if wait fails. Calls of Scrub do not overlap.
	Scrub(wait func(bytes int) error) (bytes int64, damaged int, err error)
	// Mender returns the repairer of the keyspaces' files, or nil if there are no such files.
	Mender() repairapi.FileRepairer

	// FileIndex returns the last log entry that the file of a keyspace without a replica here has
	// applied, or 0 if it cannot be read.
	FileIndex(wire.GroupID) wire.Index
	// SetAsideIfForeign renames such a file if its header names another cluster or group.
	SetAsideIfForeign(wire.GroupID) error
	// SetWriter names the present start, by which a node tells its files from those of its clone.
	// The node calls it before it opens a replica.
	SetWriter(start string)
	// SetAsideUnlessWrittenBy renames the file if isOwn does not accept the start that it names.
	SetAsideUnlessWrittenBy(g wire.GroupID, isOwn func(start string) bool) error

	// AdmitKeyspace fails if too few nodes have disk space for another keyspace. It may send
	// requests to the other nodes to find that out.
	AdmitKeyspace(ctx context.Context) error
	// AdmitSnapshot fails unless this node can store the snapshot of keyspace g at the log index
	// at, and the file that is built from it. It takes into account the space that the keyspace
	// already holds, and the snapshots that were admitted before.
	AdmitSnapshot(g wire.GroupID, at wire.Index, size int64) error
	// AdmitEntry fails if the logs of a keyspace's voters have no space for a command.
	AdmitEntry(ctx context.Context, g wire.GroupID) error
	// ShortOfRoom returns nil while this node has enough disk space. If space is so low that growth
	// may soon be refused, it returns the size of each local keyspace.
	ShortOfRoom() (sizes map[wire.GroupID]int64)
	// Advance adds an entry without effect to the log of a keyspace, to free disk space. A received
	// snapshot is a full copy of the state. It can be replaced by a reference to the keyspace's
	// file only after the replica has applied a later entry.
	Advance(ctx context.Context, g wire.GroupID) error
	// FullNodes returns the nodes that had no space for a new replica when they were last asked,
	// sorted. It does not block.
	FullNodes() []wire.NodeID
	// Room returns by how many bytes the keyspaces on this node may grow, and their sizes. The
	// caller may add to the map.
	Room() (freeBytes int64, sizes map[wire.GroupID]int64, err error)

	// LogNeededAfter returns the index after which the continuous backup has yet to read a group's
	// log. needed is false if the backup needs none of that log. It must not block.
	LogNeededAfter(wire.GroupID) (after wire.Index, needed bool)
}

// Vetter is the state machine of a keyspace, which checks each command before it is proposed.
// Package server/keyspaces asserts at compile time that its machine implements it.
type Vetter interface {
	Vet(command []byte) error
}

// Resolve returns files, the value of Config.EtcdFiles, as a Storage. A node without keyspaces gets
// one that refuses nothing, keeps no log entries, and has the result of freeBytes as its Room.
func Resolve(files steward.EtcdFiles, freeBytes func() (int64, error)) Storage {
	if own, ok := files.(Storage); ok {
		return own
	}
	return defaults{freeBytes}
}

// defaults is the Storage of a node without keyspaces.
type defaults struct{ freeBytes func() (int64, error) }

func (defaults) Mender() repairapi.FileRepairer                 { return nil }
func (defaults) Identify(wire.ClusterID)                        {}
func (defaults) Scrub(func(int) error) (int64, int, error)      { return 0, 0, nil }
func (defaults) FileIndex(wire.GroupID) wire.Index              { return 0 }
func (defaults) SetAsideIfForeign(wire.GroupID) error           { return nil }
func (defaults) AdmitKeyspace(context.Context) error            { return nil }
func (defaults) AdmitEntry(context.Context, wire.GroupID) error { return nil }
func (defaults) Advance(context.Context, wire.GroupID) error    { return errors.ErrUnsupported }
func (defaults) ShortOfRoom() map[wire.GroupID]int64            { return nil }
func (defaults) FullNodes() []wire.NodeID                       { return nil }
func (defaults) LogNeededAfter(wire.GroupID) (wire.Index, bool) { return 0, false }

func (defaults) AdmitSnapshot(wire.GroupID, wire.Index, int64) error { return nil }

func (defaults) SetWriter(string) {}

func (defaults) SetAsideUnlessWrittenBy(wire.GroupID, func(string) bool) error { return nil }

func (d defaults) Room() (int64, map[wire.GroupID]int64, error) {
	freeBytes, err := d.freeBytes()
	return freeBytes, map[wire.GroupID]int64{}, err
}

// Guarded shares the keyspaces' guard, which catches and records panics, with the other parts of
// the node that work for keyspaces.
type Guarded interface {
	Guard() *guard.Guard
}

// GuardOf returns the guard of files. If files has none, it returns a new guard that writes to log.
func GuardOf(files steward.EtcdFiles, log *slog.Logger) *guard.Guard {
	if own, ok := files.(Guarded); ok {
		return own.Guard()
	}
	return &guard.Guard{Log: cmp.Or(log, slog.New(slog.DiscardHandler))}
}
