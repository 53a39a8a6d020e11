package snapshotstream

import (
	"errors"
	"fmt"
)

// These errors arise when a snapshot is encoded or decoded.
var (
	// ErrCorrupt means that the bytes are damaged or never were a snapshot. A *CorruptError has the
	// details.
	ErrCorrupt = errors.New("snapshot corrupt")
	// ErrMismatch means that the body being written does not match its header. What was written so
	// far is not a complete snapshot.
	ErrMismatch = errors.New("body is not what the header says")
	// ErrHeader means that a field of a header is out of range.
	ErrHeader = errors.New("snapshot header invalid")
)

// CorruptError locates damage in a snapshot. It matches ErrCorrupt.
type CorruptError struct {
	// What names the part that was being read, such as "header", "chunk", "trailer" or "frame".
	What string
	// Offset counts bytes from the start of the file or, for chunks, of the body.
	Offset uint64
	// Err says what is wrong with that part.
	Err error
}

// Error returns a message with the damaged part, its offset and the reason.
func (e *CorruptError) Error() string {
	return fmt.Sprintf("snapshot corrupt: %s at byte %d: %v", e.What, e.Offset, e.Err)
}

// Unwrap returns ErrCorrupt and the reason.
func (e *CorruptError) Unwrap() []error { return []error{ErrCorrupt, e.Err} }

// These are the reasons that CorruptError.Err can hold. The exported ones are also used by the
// packages archive and courier, for their own formats. The less obvious ones are:
//   - ErrCanonical: the bytes can be decoded, but the encoder would have written them differently.
//   - ErrWhole: each part is intact, but the checksum over all parts is wrong.
//   - ErrPlace: a part is not the one that belongs at this position, such as a chunk with
//     another offset.
var (
	errMagic     = errors.New("not a snapshot")
	ErrChecksum  = errors.New("checksum does not match")
	ErrTrailing  = errors.New("trailing bytes")
	ErrCanonical = errors.New("not in its shortest form")
	ErrWhole     = errors.New("overall checksum does not match")
	errID        = errors.New("id does not match the content")
	ErrPlace     = errors.New("unexpected content")
	ErrLength    = errors.New("length out of bounds")
)

func corrupt(what string, offset uint64, err error) error {
	return &CorruptError{What: what, Offset: offset, Err: err}
}

// VersionError reports data that looks intact but has a version that this program cannot read.
type VersionError struct {
	// What names the format. It is "snapshot", "archive", or "session" for the protocol of a
	// transfer.
	What    string
	Version uint32
}

// Error returns a message with the version, and advice for the operator.
func (e *VersionError) Error() string {
	return fmt.Sprintf("%s of version %d, which this program cannot read: use the program that wrote it",
		e.What, e.Version)
}

// These errors are returned by a Store.
var (
	// ErrHeld means that the store already has a snapshot with this index and term.
	ErrHeld = errors.New("snapshot is here already")
	// ErrOvertaken means that the store has a newer snapshot.
	ErrOvertaken = errors.New("a newer snapshot is here")
	// ErrNotHeld says that there is no such snapshot here.
	ErrNotHeld = errors.New("no such snapshot")
	// ErrBusy says that a snapshot of the group is being made already.
	ErrBusy = errors.New("a snapshot of the group is being made")
	// ErrTakenOver means that the caller may no longer receive this snapshot. Either another
	// session, which is another attempt at the transfer, has taken over, or the group has left
	// this node.
	ErrTakenOver = errors.New("transfer was taken over")
	// ErrIncomplete means that the receiver tried to finish a transfer before all chunks had
	// arrived.
	ErrIncomplete = errors.New("chunks are missing")
)

// QuarantinedError is the error with which a Store refuses a snapshot that arrived corrupt twice in
// a row. The sender should offer a different one. The snapshot gets another chance after 16
// refusals or a restart of the receiver.
type QuarantinedError struct {
	Header Header
	// Err describes the damage that was found last.
	Err error
}

// Error returns a message that names the snapshot and asks for another one.
func (e *QuarantinedError) Error() string {
	return fmt.Sprintf("snapshot %s of group %d at %d is quarantined after corrupt chunks: offer another one: %v",
		e.Header.ID, e.Header.Group, e.Header.Index, e.Err)
}

// Unwrap returns e.Err.
func (e *QuarantinedError) Unwrap() error { return e.Err }

// RefusedError tells a sender that the receiver refused the snapshot. It is declared here, not in
// package courier, so that package multiraft can inspect it without depending on the transport.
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

// These are the reasons, with the numbers that are sent on the wire. A sender treats an unknown
// number as a refusal without a particular reason.
const (
	ReasonStale       Reason = 1 // the sender's cluster epoch is older than the receiver's
	ReasonNotWanted   Reason = 2 // the receiver needs no such snapshot now
	ReasonOvertaken   Reason = 3 // the receiver has a newer snapshot
	ReasonQuarantined Reason = 4 // see QuarantinedError; the sender must offer another snapshot
	ReasonNoSpace     Reason = 5
	ReasonCorrupt     Reason = 6 // a chunk arrived corrupt; the sender should try once more
	ReasonTakenOver   Reason = 7 // another session has taken over the transfer
	ReasonVersion     Reason = 8
	ReasonFailed      Reason = 9 // the receiver had a disk error or another local problem
)
