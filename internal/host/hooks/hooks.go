// Package hooks is the boundary between a node and its keyspaces. Package server/keyspaces is built
// on package flotilla, so the node cannot import it. It gets a value in Config.Keyspaces instead,
// and [Keyspaces] declares all that it calls on that value.
package hooks

import (
	"context"
	"io"

	"flotilla/client/protocol"
	"flotilla/internal/admin/repairapi"
	"flotilla/internal/host/steward"
	"flotilla/internal/util/budget"
	"flotilla/internal/util/guard"
	"flotilla/raft/wire"
)

// Keyspaces lists all the methods that a node calls on Config.Keyspaces. Any goroutine may call
// them.
type Keyspaces interface {
	// These carry out the methods of flotilla.Admin that need more than the catalog. See
	// keyspaces.Lifecycle.
	Restore(ctx context.Context, name string, r io.Reader, o protocol.RestoreOptions) (protocol.Imported, error)
	Export(ctx context.Context, name string, w io.Writer) (revision int64, _ error)
	Hash(ctx context.Context, name string) (StateHash, error)
	Delete(ctx context.Context, name string, how steward.Removal) (warning string, _ error)
	DeleteGroup(ctx context.Context, id wire.GroupID, force bool) error
	// Tend expires keyspaces and finishes interrupted deletions, until ctx ends. The node runs it
	// exactly as long as its steward, because it too acts on the catalog.
	Tend(ctx context.Context)

	// ReusesNames and Hosts tell the steward which free names a new keyspace may have. See
	// steward.KeyspaceHost.
	ReusesNames() bool
	Hosts() []string

	// Guard returns what catches and records the panics of all work for keyspaces.
	Guard() *guard.Guard
	// Memory returns the budget to which a keyspace's forwarded requests and their replies are
	// charged, or nil.
	Memory(wire.GroupID) *budget.Account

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

// StateHash is identical to flotilla.StateHash.
type StateHash = struct {
	Group wire.GroupID
	Index wire.Index
	Sum   [32]byte
}

// Vetter is the state machine of a keyspace, which checks each command before it is proposed.
// Package server/keyspaces asserts at compile time that its machine implements it.
type Vetter interface {
	Vet(command []byte) error
}
