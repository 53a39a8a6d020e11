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
var ErrNoUsableFile = errors.New("no local file is recent enough to continue from the log")

// FileRepairer repairs the files of keyspaces in chunks
// (docs/internals/adr/0030-replicas-repair-each-other.md). Its methods wait for the disk. Patch and
// Stitch may only be called for a replica that is out of service, one call at a time. After either,
// the replica needs a new state machine.
type FileRepairer interface {
	// Patch reads the replica's file again, repairs its damaged nodes in place, and puts it back
	// into use. It needs no space.
	Patch(Job) error
	// Stitch rebuilds the file: it makes a new one from the chunks that are intact here or at
	// the peers.
	Stitch(Job) error
	// Testify serves fragments of this replica's files, in answer to a request from a peer's Patch
	// or Stitch. since has the meaning of Job.Since.
	Testify(g wire.GroupID, since wire.Index, request []byte) (response []byte, err error)
}

// Job is one attempt to repair a replica.
type Job struct {
	Group wire.GroupID
	// Least is the index that a state must include for the log to continue it.
	Least wire.Index
	// Since is the index at which the replica was added to its group. A file that was set aside
	// before that index belongs to an earlier replica.
	Since wire.Index
	// Peers has one function for each other replica, which calls Testify there.
	Peers []func(request []byte) (response []byte, err error)
	// Wait is called with the size of each chunk. It may wait, and its error ends the attempt.
	Wait func(bytes int) error
}
