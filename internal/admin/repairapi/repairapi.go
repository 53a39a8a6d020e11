// Package repairapi is the boundary between package repair, which knows when a keyspace's file is
// to be repaired and reaches the peers, and package mvcc, which knows how. Neither imports
// the other.
package repairapi

import (
	"errors"

	"flotilla/raft/wire"
)

// ErrNoUsableFile says that a replica has no file from which it could start, even if that were
// repaired.
var ErrNoUsableFile = errors.New("no local file is recent enough for the log to be replayed on top of it")

// FileRepairer repairs the damaged file of a keyspace's replica with intact pieces of other files
// (mvcc/DESIGN.md#piecewise-repair). Patch and Stitch are two ways to repair
// the file here, and Testify helps a peer to repair its own.
//
// The methods wait for the disk. Patch and Stitch may only be called for a replica that is out of
// service, one call at a time. After either, the replica needs a new state machine.
type FileRepairer interface {
	// Patch repairs the file in place. The file holds a tree: Patch reads it again, overwrites the
	// damaged tree nodes with their original bytes, and puts the file back into use. It needs no
	// free disk space.
	Patch(Job) error
	// Stitch builds a new file from the pieces that are intact here or at the peers. Unlike Patch,
	// it needs disk space for that file.
	Stitch(Job) error
	// Testify answers a request from a peer's Patch or Stitch with pieces of this replica's files.
	// The parameter since has the meaning of Job.Since.
	Testify(g wire.GroupID, since wire.Index, request []byte) (response []byte, err error)
}

// Job is one attempt to repair a replica.
type Job struct {
	Group wire.GroupID
	// Least is the lowest applied index that the repaired file may have, since the Raft log must
	// supply all later entries. If the log begins at entry 101, Least is 100.
	Least wire.Index
	// Since is the log index at which the replica was added to its group. A file that was set aside
	// as damaged before that index belongs to an earlier replica.
	Since wire.Index
	// Peers has one function for each other replica, which calls Testify there.
	Peers []func(request []byte) (response []byte, err error)
	// Wait is called with the size of each piece, and may block to slow the repair down. An error
	// from it ends the attempt.
	Wait func(bytes int) error
}
