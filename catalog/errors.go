package catalog

import (
	"errors"
	"fmt"

	"flotilla/raft/wire"
)

var (
	// ErrInUse says that the catalog's file is already open, in this process or another. It is
	// wrapped in an *InUseError.
	ErrInUse = errors.New("catalog in use")
	// ErrNewerFormat says that a newer version of flotilla wrote the file. It is wrapped in a
	// *FormatError.
	ErrNewerFormat = errors.New("catalog format is newer than this version")
	// ErrBorn says that the catalog is bootstrapped already, so it cannot be used to create or join
	// a cluster.
	ErrBorn = errors.New("data directory already belongs to a cluster: restart without the flags of a first start")
	// ErrUnborn says that the catalog is not bootstrapped: it does not belong to a cluster yet.
	ErrUnborn = errors.New("data directory does not belong to a cluster yet: bootstrap or join first")
	// ErrNotAdmitted says that a joining node has received a catalog which does not list it with
	// its present data directory. The node must ask to join again.
	ErrNotAdmitted = errors.New("this data directory is not registered in the cluster: join again")
	// ErrFenced says that the catalog is halted, because an earlier commit has failed and may or
	// may not be on disk. A restart of the node finds out which. Despite its name, the error has
	// nothing to do with the epoch fence.
	ErrFenced = errors.New("catalog fenced after a failed commit: check the disk, then restart the node")
	// ErrOlder says that a snapshot was not restored, because its state is not newer than the
	// catalog's.
	ErrOlder = errors.New("the state is older than the one this node holds")
	// ErrClosed says that Close was called.
	ErrClosed = errors.New("catalog closed")
)

// InUseError names the process that holds the file, as far as the operating system reports it.
type InUseError struct {
	Path string
	// PID is the process that holds the lock, 0 when unknown. It may be this one.
	PID int
}

// Error names the file and the process that holds it.
func (e *InUseError) Error() string {
	holder := "another process"
	if e.PID != 0 {
		holder = fmt.Sprintf("process %d", e.PID)
	}
	return fmt.Sprintf("%s is in use by %s", e.Path, holder)
}

// Unwrap returns ErrInUse.
func (e *InUseError) Unwrap() error { return ErrInUse }

// FormatError says that this version cannot read the file's format. Found is the format number in
// the file, and Known is the one that this version reads.
type FormatError struct {
	Path         string
	Found, Known uint64
}

// Error names both formats, and says what the operator should do.
func (e *FormatError) Error() string {
	if e.Found < e.Known {
		return fmt.Sprintf("%s has format %d from before the first release, this version of flotilla reads format %d: "+
			"start version 0.1 on it once, which converts it", e.Path, e.Found, e.Known)
	}
	return fmt.Sprintf("%s has format %d, this version of flotilla knows formats up to %d: start the newer version that wrote it, or a newer one",
		e.Path, e.Found, e.Known)
}

// Unwrap returns ErrNewerFormat, or nil for an older format.
func (e *FormatError) Unwrap() error {
	if e.Found < e.Known {
		return nil
	}
	return ErrNewerFormat
}

// CorruptionError says that the file is damaged. None of its content is used.
type CorruptionError struct {
	File string
	// Key is the key of the damaged record. It is empty if the damage concerns the whole file.
	Key string
	// Want and Got are the expected and the actual checksum, if the damage is a wrong checksum.
	// Otherwise both are 0.
	Want, Got uint32
	// Reason says what is wrong in words.
	Reason string
	Cause  error
}

// Error names the file, the record and the damage, and says what the operator should do.
func (e *CorruptionError) Error() string {
	s := e.File + " is corrupt"
	if e.Key != "" {
		s += fmt.Sprintf(", record %q", e.Key)
	}
	s += ": " + e.Reason
	if e.Want != e.Got {
		s += fmt.Sprintf(" (want %08x, got %08x)", e.Want, e.Got)
	}
	if e.Cause != nil {
		s += ": " + e.Cause.Error()
	}
	return s + "; check the disk; with --join and --start-empty ID:LABEL, the node sets its files aside and joins again"
}

// Unwrap returns the cause.
func (e *CorruptionError) Unwrap() error { return e.Cause }

// CommandError says that this version does not understand a committed command of group 0. If it
// skipped the command, its catalog would differ from those of newer nodes. So this node's replica
// is quarantined (taken out of service) until a version that knows the command is started.
type CommandError struct {
	Index wire.Index
	Cause error
}

// Error names the log entry, and says what the operator should do.
func (e *CommandError) Error() string {
	return fmt.Sprintf("metadata command at index %d: %v; start a version of flotilla that knows it", e.Index, e.Cause)
}

// Unwrap returns the cause.
func (e *CommandError) Unwrap() error { return e.Cause }
