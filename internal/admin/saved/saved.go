// Package saved describes the surviving data of a lost cluster in one form, whether its source is a
// backup, an archive or data directories. So a restore can compare the sources, take each group
// from the one that has the most of it, and write it without a copy in between.
//
// A Cluster describes one source. It has a Group for each of the lost cluster's groups, which says
// how far the source's copy reaches, without reading it. Once the restore has chosen a source for a
// group, Group.Open returns a State, which can write the data. Cluster.WriteArchive turns any
// source into an archive.
package saved

import (
	"context"
	"errors"
	"io"

	"flotilla/catalog"
	"flotilla/epoch"
	"flotilla/internal/admin/revisions"
	"flotilla/raft/wire"
	"flotilla/snapshotstream/archive"
)

// PartialSuffix marks an archive from which groups were left out. It is appended to the version of
// the program in the archive's manifest.
const PartialSuffix = "+partial"

// MarkPartial appends PartialSuffix to program. It cuts a long version, because the manifest has
// room for 64 bytes.
func MarkPartial(program string) string { return program[:min(len(program), 50)] + PartialSuffix }

// ErrUnusable is wrapped by an error of Group.Open if the source turns out to have no intact state
// of the group. Another source may have one.
var ErrUnusable = errors.New("it cannot be used")

// Position says how much of a group's log a saved state includes. Index is the last entry in it.
type Position struct {
	Index wire.Index
	// Term is that of the state's last command or of a later entry, or 0 if it is not known.
	Term wire.Term
	// Committed is the last entry that the source knows to be committed. It is above Index if the
	// source has lost entries. It is below Index if the state includes entries from the end of a
	// log that are not known to be committed.
	Committed wire.Index
}

// Newer reports whether p is certain to have more of the group's history than o. It uses Raft's
// rule for an election: a later term wins, and within a term the higher index. A longer log of an
// earlier term may be that of a leader that was cut off. If either term is unknown, only committed
// entries count.
func (p Position) Newer(o Position) bool {
	switch {
	case p.Term == 0 || o.Term == 0:
		// For example, a state that is committed up to its end at index 90 is newer than one that
		// ends at 100, but is known to be committed only up to 80.
		extendsOther := p.Index > o.Index && p.Committed >= o.Index
		fullyCommitted := p.Index <= p.Committed
		return extendsOther || (fullyCommitted && p.Index > o.Committed)
	case p.Term != o.Term:
		return p.Term > o.Term
	}
	return p.Index > o.Index
}

// Group describes what one source has of a group.
type Group struct {
	Position
	// FindTerm, if not nil, looks up the Term, and returns 0 if that fails. The look-up costs a
	// request to the source, so it is made only when two sources are compared.
	FindTerm func(context.Context) wire.Term
	// From names the directory, file or bucket.
	From string
	// Lacks is a text for the operator that says which writes may be missing. It is empty if the
	// state has all acknowledged writes.
	Lacks string
	// Fault is a text for the operator that says what is certainly lost, or why Open is nil.
	Fault string
	// Damaged says that damage has destroyed some keys that the state should have at its Index.
	Damaged bool
	// NewName, unless empty, is the name of a keyspace that may have been created after the
	// source's catalog was saved. The catalog may then not list it.
	NewName string
	// Open returns the group's state, ready to be written. It is nil if the source has no state of
	// the group. Groups are opened one at a time, in the order of their ids.
	Open func(context.Context) (State, error)
}

// State is a group's state that is ready to be written.
type State struct {
	Position
	// Fault is set if the state ends before the Position that its Group has promised, and says why.
	Fault string
	// Notes describe damage that was worked around without a loss.
	Notes []string
	// Write writes the state as the body of a snapshot. It may be called only once, unless
	// Repeatable is set, which promises the same bytes each time.
	Write      func(io.Writer) error
	Repeatable bool
	// Close removes the state's temporary files. It may be nil.
	Close func() error
}

// Cluster describes what one source has of the lost cluster.
type Cluster struct {
	ID   wire.ClusterID
	Name string
	// Anonymous says that ID and Name are made up, because the source has lost them.
	Anonymous bool
	// Catalog is group 0's state. Groups has an entry for group 0 too, with the Position of
	// that state.
	Catalog *catalog.View
	Groups  map[wire.GroupID]*Group
	// Epoch is the highest epoch that the source has seen.
	Epoch epoch.Epoch
	// Archive says that the source is an archive, and Partial that groups without a leader or a
	// replica were left out of it.
	Archive, Partial bool
	// Faults describe known losses that belong to no single group. Notes are further messages for
	// the operator.
	Faults, Notes []string
	// Begin, if not nil, is called before the first group is opened. scratch is an empty directory
	// for temporary files.
	Begin func(scratch string)
	// Close releases the source, and leaves scratch empty. It may be called twice.
	Close func()
}

// Snapshot is the state of one group, as a Stream passes it on to be written into a new data
// directory.
type Snapshot struct {
	Group wire.GroupID
	Index wire.Index
	Term  wire.Term
	Epoch epoch.Epoch
	Body  io.Reader
	// History has the revisions that the name of a keyspace is known to have had, oldest first.
	History []revisions.Seen
}

// Stream supplies the content of a restored node's new data directory: the catalog, and then the
// state of each other group.
type Stream interface {
	Manifest() archive.Manifest
	// Epoch returns the highest epoch that group 0's state has seen.
	Epoch() epoch.Epoch
	// Catalog returns group 0's state and its position. Once Each has returned, the groups that it
	// has left out are marked as deleted in that state.
	Catalog() (*catalog.View, Position)
	// Each calls write with the snapshot of each group other than group 0. scratch is an empty
	// directory for temporary files, on the node's disk.
	Each(scratch string, write func(Snapshot) error) error
	// Sum returns a hash that identifies the stream's content, and Bytes returns how much was read.
	// Both are valid after Each.
	Sum() [32]byte
	Bytes() uint64
}
