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
	"flotilla/internal/replica/guard"
	"flotilla/internal/replica/repairapi"
	"flotilla/raft/wire"
)

// Keyspaces is what package server/keyspaces does for a node. That package asserts it at
// compile time.
type Keyspaces interface {
	steward.EtcdFiles
	steward.Restorer
	// Retired is a part of its own. Without it, the steward lets no keyspace expire that a restore
	// has replaced.
	Retired(context.Context, wire.GroupID) bool
	Storage
	Guarded
}

// Storage is what the node calls itself; the rest of Keyspaces is for its steward. Any goroutine
// may call the methods.
type Storage interface {
	Files
	Admission
	IncomingAdmission
	PeerDisks
	DiskGauge
	Backup
	Repair
	Deletion
}

// Files is the store of the keyspaces' files. It is public as flotilla.KeyspaceFiles, which
// describes the methods.
type Files interface {
	Identify(cluster wire.ClusterID)
	Scrub(wait func(bytes int) error) (bytes int64, damaged int, err error)
}

// Admission keeps keyspaces from filling the disks.
type Admission interface {
	// AdmitKeyspace fails if too few nodes have disk space for another keyspace. It may ask them.
	AdmitKeyspace(ctx context.Context) error
	// AdmitReplica fails unless this node can store a snapshot of size bytes, and the file that is
	// built from it.
	AdmitReplica(size int64) error
	// ShortOfRoom reports low disk space. It returns the sizes of the keyspaces here if their
	// growth may soon be refused, and otherwise nil.
	ShortOfRoom() (sizes map[wire.GroupID]int64)
}

// IncomingAdmission keeps out the snapshots and entries that a disk has no space for.
type IncomingAdmission interface {
	// AdmitSnapshot is like AdmitReplica, but takes into account the space that the keyspace
	// already holds, and the snapshots that were admitted before.
	AdmitSnapshot(g wire.GroupID, at wire.Index, size int64) error
	// AdmitEntry fails if the logs of a keyspace's voters have no space for a command.
	AdmitEntry(ctx context.Context, g wire.GroupID) error
	// Advance adds an entry without effect to the log of a keyspace. Its newest snapshot can then
	// be replaced by a reference to the keyspace's file.
	Advance(ctx context.Context, g wire.GroupID) error
}

// admissionOnly is the IncomingAdmission of files that have only an Admission.
type admissionOnly struct{ Admission }

func (a admissionOnly) AdmitSnapshot(_ wire.GroupID, _ wire.Index, size int64) error {
	return a.AdmitReplica(size)
}
func (admissionOnly) AdmitEntry(context.Context, wire.GroupID) error { return nil }
func (admissionOnly) Advance(context.Context, wire.GroupID) error {
	return errors.ErrUnsupported
}

// PeerDisks knows the disks of the other nodes.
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

// Backup keeps the log entries that the continuous backup has yet to read.
type Backup interface {
	// LogNeededAfter is multiraft.Config.NeededAfter.
	LogNeededAfter(wire.GroupID) (after wire.Index, needed bool)
}

// Deletion lets the continuous backup ship the rest of a keyspace before it is deleted.
type Deletion interface {
	// BeforeDelete is called before a group is closed for its deletion. An error refuses the
	// deletion.
	BeforeDelete(context.Context, wire.GroupID) error
}

// Repair gives package repair its access to the keyspaces' files.
type Repair interface {
	// Mender returns the repairer of the keyspaces' files, or nil if there are no such files.
	Mender() repairapi.FileRepairer
}

// Resolve returns the parts of Storage that files has, and defaults for the others. files may be
// nil. The defaults admit everything and keep nothing, and the default DiskGauge asks freeBytes.
func Resolve(files steward.EtcdFiles, freeBytes func() (int64, error)) Storage {
	d := defaults{freeBytes}
	admission := part[Admission](files, d)
	return struct {
		Files
		Admission
		IncomingAdmission
		PeerDisks
		DiskGauge
		Backup
		Repair
		Deletion
	}{
		part[Files](files, d),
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
func (defaults) AdmitKeyspace(context.Context) error            { return nil }
func (defaults) AdmitReplica(int64) error                       { return nil }
func (defaults) ShortOfRoom() map[wire.GroupID]int64            { return nil }
func (defaults) FullNodes() []wire.NodeID                       { return nil }
func (defaults) LogNeededAfter(wire.GroupID) (wire.Index, bool) { return 0, false }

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

// GuardOf returns the guard of files. If that has none, it returns a new one that writes to log.
func GuardOf(files steward.EtcdFiles, log *slog.Logger) *guard.Guard {
	if own, ok := files.(Guarded); ok {
		return own.Guard()
	}
	return &guard.Guard{Log: cmp.Or(log, slog.New(slog.DiscardHandler))}
}
