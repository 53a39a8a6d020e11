// Package saved describes the surviving data of a lost cluster in one form, whether the source is a
// backup, an archive or data directories. So a restore can take each group from the source that has
// the most of it, and write it without a copy in between. Any source becomes an archive by
// Cluster.WriteArchive.
package saved

import (
	"context"
	"errors"
	"io"

	"flotilla/catalog"
	"flotilla/epoch"
	"flotilla/internal/recovery/revisions"
	"flotilla/raft/wire"
	"flotilla/snapshotstream/archive"
)

// PartialSuffix ends the program's version in the manifest of an archive that lacks groups.
const PartialSuffix = "+partial"

// ErrUnusable is the cause of an error of Group.Open if the source has no intact state of the group
// after all. Another source may have one.
var ErrUnusable = errors.New("it cannot be used")

// Position says how much of a group's log a state includes.
type Position struct {
	Index wire.Index
	// Term is that of the state's last command or of a later entry, or 0 if it is not known.
	Term wire.Term
	// Committed is the last entry that the source knows to be committed. It is above Index if the
	// source has lost entries. It is below Index if the state includes entries from the end of a
	// log that are not known to be committed.
	Committed wire.Index
}

// Newer reports whether p is certain to have more of the group's history than o. This is Raft's
// rule for an election. It prefers a later term to a longer log, which may be that of a leader that
// was cut off. Without the terms, only committed entries count.
func (p Position) Newer(o Position) bool {
	switch {
	case p.Term == 0 || o.Term == 0:
		// p must be longer, and one of two things must hold: p is committed at least up to the end
		// of o, or all of p is committed and reaches beyond what o knows to be committed.
		return p.Index > o.Index && p.Committed >= o.Index || o.Committed < p.Index && p.Index <= p.Committed
	case p.Term != o.Term:
		return p.Term > o.Term
	}
	return p.Index > o.Index
}

// Group is what one source has of a group.
type Group struct {
	Position
	// FindTerm, if not nil, returns the Term, or 0. That takes a request, so it is left until two
	// sources are compared.
	FindTerm func(context.Context) wire.Term
	// From names the directory, file or bucket.
	From string
	// Lacks says in words which writes may be missing. It is empty if the state has all that were
	// acknowledged.
	Lacks string
	// Fault says what is known to be lost, or why Open is nil.
	Fault string
	// Damaged says that the state lacks keys from before its Index.
	Damaged bool
	// NewName, unless empty, is the name of a keyspace that may be newer than the catalog that is
	// restored, and so may be missing from it.
	NewName string
	// Open makes the state ready to be written, and is nil if the source has none. Groups are
	// opened one at a time, by rising ids.
	Open func(context.Context) (State, error)
}

// State is a group's state that is ready to be written.
type State struct {
	Position
	// Fault says why the state ends before the Position of its Group, if it does.
	Fault string
	// Notes describe damage that was worked around without a loss.
	Notes []string
	// Write writes the body of a snapshot. It is called at most once, unless Repeatable says that
	// it writes the same bytes each time.
	Write      func(io.Writer) error
	Repeatable bool
	// Encoded, if not nil, calls use with the state as a whole snapshot. WriteArchive then copies
	// that snapshot, and needs neither Write nor the Position.
	Encoded func(use func(snapshot io.Reader) error) error
	// Close frees the scratch space. It may be nil.
	Close func() error
}

// Cluster is what one source has.
type Cluster struct {
	ID   wire.ClusterID
	Name string
	// Catalog is group 0's state, and Groups has an entry for group 0 that says where it ends.
	Catalog *catalog.View
	Groups  map[wire.GroupID]*Group
	// Epoch is the highest that the source has seen.
	Epoch epoch.Epoch
	// Archive says that the source is an archive, and Partial that groups without a leader were
	// left out of it.
	Archive, Partial bool
	// Faults are known losses that belong to no single group. Notes are what else an operator
	// should know.
	Faults, Notes []string
	// Begin, if not nil, is called before the first group is opened. scratch is an empty directory.
	Begin func(scratch string)
	// Close releases the source, and leaves scratch empty. It may be called twice.
	Close func()
}

// Snapshot is a group's state on its way into a new data directory.
type Snapshot struct {
	Group wire.GroupID
	Index wire.Index
	Term  wire.Term
	Epoch epoch.Epoch
	Body  io.Reader
	// History has the revisions that the name of a keyspace is known to have had, oldest first.
	History []revisions.Seen
}

// Stream is what a new data directory is made of.
type Stream interface {
	Manifest() archive.Manifest
	// Epoch is the highest that group 0's state has seen.
	Epoch() epoch.Epoch
	// Catalog returns group 0's state, and the entry at which it ends. After Each, the groups that
	// Each left out are marked as deleted.
	Catalog() (*catalog.View, Position)
	// Each passes the snapshot of each data group to write. scratch is an empty directory on the
	// node's disk.
	Each(scratch string, write func(Snapshot) error) error
	// Sum is a hash that tells streams apart, and Bytes is how much was read. Both are valid
	// after Each.
	Sum() [32]byte
	Bytes() uint64
}
