package logstore

import (
	"errors"
	"fmt"
	"strings"

	"flotilla/raft/wire"
)

// Sentinel errors. Commit also returns wire.ErrFenced and wire.ErrNoSpace.
var (
	// ErrInUse says that another process, or another Store of this one, holds the directory. Stop
	// it first.
	ErrInUse = errors.New("log directory in use")
	// ErrClosed says that the Store was closed.
	ErrClosed = errors.New("log store closed")
)

// CorruptionError means that the bytes on disk differ from those written. A crash or power cut
// never causes it.
type CorruptionError struct {
	// File is the path of the damaged segment. A segment is one bbolt file of the log, together
	// with its journal.
	File string
	// Key names the damaged place in the file. Examples are "meta" and "page 17" for bbolt's own
	// pages, "j/42" for the blob of log records with sequence number 42, "j/42 group 7" for one
	// group's record in it, "s/7" for the stored state of group 7, and "s/marker" for the marker of
	// the stored states.
	Key string
	// Want and Got are the checksums. Both are 0 if the fault was found by other means, which
	// Detail names.
	Want, Got uint32
	// Groups lists the affected groups, sorted. It is empty if any group may be affected.
	Groups []wire.GroupID
	// Detail says what is wrong, in a few words.
	Detail string
}

// Error returns a text that says where the damage is, what is wrong, which groups are affected, and
// what the operator should do. The error outlives the file's name, because an open store keeps only
// a link to a damaged file (setaside.go).
func (e *CorruptionError) Error() string {
	return e.describe() + "; rebuild from its peers any group that this takes out of service" +
		"; once the file is set aside, its name ends in " + badSuffix
}

// describe returns the text of Error without its advice.
func (e *CorruptionError) describe() string {
	var b strings.Builder
	fmt.Fprintf(&b, "corrupt log file %s at %s", e.File, e.Key)
	if e.Detail != "" {
		fmt.Fprintf(&b, ": %s", e.Detail)
	}
	if e.Want != e.Got {
		fmt.Fprintf(&b, ": checksum %08x, want %08x", e.Got, e.Want)
	}
	switch len(e.Groups) {
	case 0:
		b.WriteString("; every group may be affected")
	default:
		fmt.Fprintf(&b, "; groups %v", e.Groups)
	}
	return b.String()
}

// FormatError says that a file is intact but not of a format this version reads.
type FormatError struct {
	File   string
	Detail string
}

// Error names the file and what was found.
func (e *FormatError) Error() string { return fmt.Sprintf("log file %s: %s", e.File, e.Detail) }

// UpdateError says that a batch breaks the contract of wire.LogUpdate, so the caller has a bug. The
// store has not tried to write the batch, and stays usable.
type UpdateError struct {
	Group wire.GroupID
	What  string
}

// Error names group and fault.
func (e *UpdateError) Error() string {
	return fmt.Sprintf("log update of group %d: %s", e.Group, e.What)
}

// QuarantineError says that a group's log was found corrupt at an earlier start. It appears in
// GroupState.Err, and stays there until the group is dropped from the store.
type QuarantineError struct {
	Group  wire.GroupID
	Reason string
}

// Error names group and reason.
func (e *QuarantineError) Error() string {
	return fmt.Sprintf("log of group %d is quarantined: %s", e.Group, e.Reason)
}
