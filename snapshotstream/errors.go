package snapshotstream

import (
	"errors"
	"fmt"
)

// Sentinels of the format.
var (
	// ErrCorrupt means that the bytes are damaged or never were a snapshot. A *CorruptError has the
	// details.
	ErrCorrupt = errors.New("snapshot corrupt")
	// ErrMismatch means that a body does not match its header. The output is incomplete.
	ErrMismatch = errors.New("body is not what the header says")
	// ErrHeader means that a field of a header is out of range.
	ErrHeader = errors.New("snapshot header invalid")
)

// CorruptError locates damage in a snapshot. It matches ErrCorrupt.
type CorruptError struct {
	// What was being read: "header", "chunk", "trailer", "end", "frame", ...
	What string
	// Offset counts bytes from the start of the file or, for chunks, of the body.
	Offset uint64
	// Err says what is wrong with it.
	Err error
}

// Error names what, where and why.
func (e *CorruptError) Error() string {
	return fmt.Sprintf("snapshot corrupt: %s at byte %d: %v", e.What, e.Offset, e.Err)
}

// Unwrap returns ErrCorrupt and the reason.
func (e *CorruptError) Unwrap() []error { return []error{ErrCorrupt, e.Err} }

// Reasons of a CorruptError. Archives and the frames of a transfer share the exported ones.
var (
	errMagic     = errors.New("not a snapshot")
	ErrChecksum  = errors.New("checksum does not match")
	ErrTrailing  = errors.New("trailing bytes")
	ErrCanonical = errors.New("not in its shortest form")
	ErrWhole     = errors.New("checksum of the whole does not match")
	errID        = errors.New("id is not that of the content")
	ErrPlace     = errors.New("unexpected content")
	ErrLength    = errors.New("length out of bounds")
)

func corrupt(what string, offset uint64, err error) error {
	return &CorruptError{What: what, Offset: offset, Err: err}
}

// VersionError reports data that looks intact but has a version that this program cannot read.
type VersionError struct {
	// What is "snapshot", "session" or "archive".
	What    string
	Version uint32
}

// Error names the version and the next step.
func (e *VersionError) Error() string {
	return fmt.Sprintf("%s of version %d, this program reads version 1: use the program that wrote it",
		e.What, e.Version)
}

// Sentinels of a Store.
var (
	// ErrHeld means that the store already has a snapshot with this index and term.
	ErrHeld = errors.New("snapshot is here already")
	// ErrOvertaken means that the store has a newer snapshot.
	ErrOvertaken = errors.New("a newer snapshot is here")
	// ErrNotHeld says that there is no such snapshot here.
	ErrNotHeld = errors.New("no such snapshot")
	// ErrBusy says that a snapshot of the group is being made already.
	ErrBusy = errors.New("a snapshot of the group is being made")
	// ErrTakenOver means that another session has taken over the transfer, or that the group has
	// left this node.
	ErrTakenOver = errors.New("transfer was taken over")
	// ErrIncomplete means that Finish was called before all chunks had arrived.
	ErrIncomplete = errors.New("chunks are missing")
)

// QuarantinedError refuses a snapshot that arrived corrupt twice in a row. The sender should offer
// a different one. The snapshot gets another chance after 16 refusals or a restart of the receiver.
type QuarantinedError struct {
	Header Header
	// Err is the last corruption.
	Err error
}

// Error names the snapshot and the next step.
func (e *QuarantinedError) Error() string {
	return fmt.Sprintf("snapshot %s of group %d at %d is quarantined after corrupt chunks: offer another one: %v",
		e.Header.ID, e.Header.Group, e.Header.Index, e.Err)
}

// Unwrap returns the last corruption.
func (e *QuarantinedError) Unwrap() error { return e.Err }

// RefusedError tells a sender that the receiver refused the snapshot. It is declared here, not in
// package courier, so that the engine can inspect it without depending on the transport.
type RefusedError struct {
	Reason Reason
	Detail string
}

// Error returns the receiver's explanation.
func (e *RefusedError) Error() string {
	return fmt.Sprintf("snapshot refused (%d): %s", e.Reason, e.Detail)
}

// Reason says why a receiver refused a snapshot.
type Reason uint8

// The reasons, as sent on the wire. An unknown value is a plain refusal.
const (
	ReasonStale       Reason = 1 // the sender's epoch is behind
	ReasonNotWanted   Reason = 2 // the receiver needs no such snapshot now
	ReasonOvertaken   Reason = 3 // it has a newer one
	ReasonQuarantined Reason = 4 // corrupt chunks twice: another snapshot has to be offered
	ReasonNoSpace     Reason = 5
	ReasonCorrupt     Reason = 6 // a corrupt chunk: try once more
	ReasonTakenOver   Reason = 7 // another session goes on with it
	ReasonVersion     Reason = 8
	ReasonFailed      Reason = 9 // the receiver's disk, or another local problem
)
