package restorepoint

import (
	"fmt"

	"flotilla/client/protocol"
	"flotilla/server/backup"
)

// ReadError means that the backup could not produce the requested state.
type ReadError struct{ Err error }

// Error returns the text of the cause.
func (e *ReadError) Error() string { return e.Err.Error() }

// Unwrap returns the error of the backup.
func (e *ReadError) Unwrap() error { return e.Err }

// EmptyError means that the latest state is empty, while an earlier keyspace of the name held data.
type EmptyError struct {
	Name    string
	Earlier backup.Written
	// Timeline is the timeline that was read. Earlier may be in another one.
	Timeline string
}

// Error gives the reason for the refusal.
func (e *EmptyError) Error() string {
	return fmt.Sprintf("the last keyspace %s was never written to, but the backup has an earlier one up to revision %d",
		e.Name, e.Earlier.Revision)
}

// NoBaseError means that the live keyspace is wanted, but only an earlier one is in the backup.
type NoBaseError struct{ Name string }

// Error gives the reason for the refusal.
func (e *NoBaseError) Error() string {
	return fmt.Sprintf("the backup has no base snapshot of the keyspace that is called %s now, only of an earlier one", e.Name)
}

// BehindError means that the last writes of a keyspace are still only on the nodes.
type BehindError struct {
	// Revision is the last one in the backup.
	Revision int64
	Running  protocol.KeyspaceStatus
}

// Error gives the reason for the refusal.
func (e *BehindError) Error() string {
	return fmt.Sprintf("%v: it ends at revision %d, and the nodes have revision %d in keyspace %s",
		backup.ErrNoMoment, e.Revision, e.Running.Revision, e.Running.Name)
}

// Unwrap returns backup.ErrNoMoment.
func (e *BehindError) Unwrap() error { return backup.ErrNoMoment }

// LostEndError means that the backup has lost the last uploads of a keyspace.
type LostEndError struct {
	// Err describes the evidence.
	Err error
	// Revision is the last one that can still be restored.
	Revision int64
}

// Error returns the text of the cause.
func (e *LostEndError) Error() string { return e.Err.Error() }

// Unwrap returns the evidence.
func (e *LostEndError) Unwrap() error { return e.Err }
