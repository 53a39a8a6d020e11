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
	// File is the path of the segment.
	File string
	// Key names the record: "meta", "page 17", "j/42", "j/42 group 7", "s/marker", "s/7".
	Key string
	// Want and Got are the checksums. Both are 0 if the fault was found by other means, which
	// Detail names.
	Want, Got uint32
	// Groups are those concerned, sorted; empty when every group may be.
	Groups []wire.GroupID
	// Detail says what is wrong, in a few words.
	Detail string
}

// Error names file, key, fault and groups, and the next step.
func (e *CorruptionError) Error() string {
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
	b.WriteString("; rebuild the affected groups from their peers")
	return b.String()
}

// FormatError says that a file is intact but not of a format this version reads.
type FormatError struct {
	File   string
	Detail string
}

// Error names the file and what was found.
func (e *FormatError) Error() string { return fmt.Sprintf("log file %s: %s", e.File, e.Detail) }

// UpdateError says that a batch breaks the contract of wire.LogUpdate. Nothing was attempted and
// the store is not halted; the caller has a bug.
type UpdateError struct {
	Group wire.GroupID
	What  string
}

// Error names group and fault.
func (e *UpdateError) Error() string {
	return fmt.Sprintf("log update of group %d: %s", e.Group, e.What)
}

// QuarantineError is GroupState.Err of a group that a previous start found corrupt: it stays so
// until dropped.
type QuarantineError struct {
	Group  wire.GroupID
	Reason string
}

// Error names group and reason.
func (e *QuarantineError) Error() string {
	return fmt.Sprintf("log of group %d is quarantined: %s", e.Group, e.Reason)
}
