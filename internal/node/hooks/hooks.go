// Package hooks is the boundary between a node and its keyspaces. Package server/keyspaces is built
// on package flotilla, so the node cannot import it. It gets a value in Config.EtcdFiles instead,
// and [Keyspaces] declares all that it calls on that value.
//
// A program may set Config.EtcdFiles to a value of its own that has only some of these methods.
// That is why the interface is made of parts, each of which [Resolve] takes or leaves as a whole.
// Give a new method a new part: a value that was written for an earlier release would silently stop
// matching a part that grew.
package hooks

import (
	"cmp"
	"context"
	"errors"
	"log/slog"

	"flotilla/catalog/steward"
	"flotilla/internal/node/hooks/stewardhooks"
	"flotilla/internal/replica/guard"
	"flotilla/internal/replica/repairapi"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// Keyspaces lists all the methods that a node calls on Config.EtcdFiles. Package server/keyspaces
// asserts at compile time that it implements them. The first three parts are called by the steward,
// which creates and removes the node's replicas as the catalog demands.
type Keyspaces interface {
	steward.EtcdFiles
	steward.Restorer
	stewardhooks.Keyspaces[steward.BackupLag]
	Storage
	Guarded
}

// Storage combines the parts that the node calls directly, and not through its steward. Any
// goroutine may call the methods.
type Storage interface {
	Files
	FileReader
	FileWriters
	Admission
	IncomingAdmission
	PeerDisks
	DiskGauge
	Backup
	Repair
	Deletion
}

// Files is the store of the keyspaces' files. Identify tells it to which cluster they belong, and
// Scrub reads them all to find damage. flotilla.KeyspaceFiles is the same interface, with details.
type Files interface {
	Identify(cluster wire.ClusterID)
	Scrub(wait func(bytes int) error) (bytes int64, damaged int, err error)
}

// FileReader looks into the file of a keyspace that has no replica here.
type FileReader interface {
	// FileIndex returns the last log entry that the file has applied, or 0 if it cannot be read.
	FileIndex(wire.GroupID) wire.Index
	// SetAsideIfForeign renames the file if its header names another cluster or group.
	SetAsideIfForeign(wire.GroupID) error
}

// FileWriters tells a node's keyspace files from those of its clone, by the start that wrote them.
type FileWriters interface {
	// SetWriter names the present start. The node calls it before it opens a replica.
	SetWriter(start string)
	// SetAsideUnlessWrittenBy renames the file if isOwn does not accept the start that it names.
	SetAsideUnlessWrittenBy(g wire.GroupID, isOwn func(start string) bool) error
}

// Admission keeps keyspaces from filling the disks.
type Admission interface {
	// AdmitKeyspace fails if too few nodes have disk space for another keyspace. It may send
	// requests to the other nodes to find that out.
	AdmitKeyspace(ctx context.Context) error
	// AdmitReplica fails unless this node can store a snapshot of size bytes, and the file that is
	// built from it.
	AdmitReplica(size int64) error
	// ShortOfRoom returns nil while this node has enough disk space. If space is so low that growth
	// may soon be refused, it returns the size of each local keyspace.
	ShortOfRoom() (sizes map[wire.GroupID]int64)
}

// IncomingAdmission keeps out the snapshots and entries that a disk has no space for.
type IncomingAdmission interface {
	// AdmitSnapshot is like AdmitReplica for the snapshot of keyspace g at the log index at. It
	// also takes into account the space that the keyspace already holds, and the snapshots that
	// were admitted before.
	AdmitSnapshot(g wire.GroupID, at wire.Index, size int64) error
	// AdmitEntry fails if the logs of a keyspace's voters have no space for a command.
	AdmitEntry(ctx context.Context, g wire.GroupID) error
	// Advance adds an entry without effect to the log of a keyspace, to free disk space. A received
	// snapshot is a full copy of the state. It can be replaced by a reference to the keyspace's
	// file only after the replica has applied a later entry.
	Advance(ctx context.Context, g wire.GroupID) error
}

// admissionOnly implements IncomingAdmission for a value that has only the methods of Admission.
type admissionOnly struct{ Admission }

func (a admissionOnly) AdmitSnapshot(_ wire.GroupID, _ wire.Index, size int64) error {
	return a.AdmitReplica(size)
}
func (admissionOnly) AdmitEntry(context.Context, wire.GroupID) error { return nil }
func (admissionOnly) Advance(context.Context, wire.GroupID) error {
	return errors.ErrUnsupported
}

// PeerDisks reports on the disk space of the other nodes.
type PeerDisks interface {
	// FullNodes returns the nodes that had no space for a new replica when they were last asked,
	// sorted. It does not block.
	FullNodes() []wire.NodeID
}

// DiskGauge measures this node's disk for the placement of replicas.
type DiskGauge interface {
	// Room returns by how many bytes the keyspaces on this node may grow, and their sizes. The
	// caller may add to the map.
	Room() (freeBytes int64, sizes map[wire.GroupID]int64, err error)
}

// Backup tells the node which log entries to keep, because the continuous backup has yet to
// read them.
type Backup interface {
	// LogNeededAfter returns the index after which the backup has yet to read a group's log. needed
	// is false if the backup needs none of that log. It must not block.
	LogNeededAfter(wire.GroupID) (after wire.Index, needed bool)
}

// Deletion lets the continuous backup upload the last changes of a keyspace before it is deleted.
type Deletion interface {
	// BeforeDelete is called before a group is closed for its deletion. An error refuses the
	// deletion.
	BeforeDelete(context.Context, wire.GroupID) error
}

// Shipper is what the keyspaces call on the continuous backup beyond the released interface
// keyspaces.Shipper, which cannot grow. Without it no deletion waits for the backup, so package
// server/backup asserts at compile time that it implements it.
type Shipper interface {
	Deletion
	stewardhooks.LagReporter[steward.BackupLag]
	// Commands is called after each call of Applied, with the commands that were applied. batch is
	// nil if a snapshot was restored instead. Commands must not block, and must copy what it keeps.
	Commands(g wire.GroupID, batch []multiraft.Command)
}

// Vetter is the state machine of a keyspace, which checks each command before it is proposed.
// Package server/keyspaces asserts at compile time that its machine implements it.
type Vetter interface {
	Vet(command []byte) error
}

// Repair gives package repair its access to the keyspaces' files.
type Repair interface {
	// Mender returns the repairer of the keyspaces' files, or nil if there are no such files.
	Mender() repairapi.FileRepairer
}

// Resolve returns a complete Storage. Each part comes from files, the value of Config.EtcdFiles, if
// that implements the part, and is a default otherwise. files may be nil. The defaults refuse
// nothing and keep no log entries. The default DiskGauge reports the result of freeBytes.
func Resolve(files steward.EtcdFiles, freeBytes func() (int64, error)) Storage {
	d := defaults{freeBytes}
	admission := part[Admission](files, d)
	return struct {
		Files
		FileReader
		FileWriters
		Admission
		IncomingAdmission
		PeerDisks
		DiskGauge
		Backup
		Repair
		Deletion
	}{
		part[Files](files, d),
		part[FileReader](files, d),
		part[FileWriters](files, d),
		admission,
		part[IncomingAdmission](files, admissionOnly{admission}),
		part[PeerDisks](files, d),
		part[DiskGauge](files, d),
		part[Backup](files, d),
		part[Repair](files, d),
		part[Deletion](files, d),
	}
}

// part returns files as a T if it implements that interface, and otherwise fallback.
func part[T any](files steward.EtcdFiles, fallback T) T {
	if own, ok := files.(T); ok {
		return own
	}
	return fallback
}

// defaults is the Storage of a node without keyspaces.
type defaults struct{ freeBytes func() (int64, error) }

func (defaults) Mender() repairapi.FileRepairer                 { return nil }
func (defaults) Identify(wire.ClusterID)                        {}
func (defaults) Scrub(func(int) error) (int64, int, error)      { return 0, 0, nil }
func (defaults) FileIndex(wire.GroupID) wire.Index              { return 0 }
func (defaults) SetAsideIfForeign(wire.GroupID) error           { return nil }
func (defaults) AdmitKeyspace(context.Context) error            { return nil }
func (defaults) AdmitReplica(int64) error                       { return nil }
func (defaults) ShortOfRoom() map[wire.GroupID]int64            { return nil }
func (defaults) FullNodes() []wire.NodeID                       { return nil }
func (defaults) LogNeededAfter(wire.GroupID) (wire.Index, bool) { return 0, false }

func (defaults) SetWriter(string) {}

func (defaults) SetAsideUnlessWrittenBy(wire.GroupID, func(string) bool) error { return nil }

func (defaults) BeforeDelete(context.Context, wire.GroupID) error { return nil }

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
