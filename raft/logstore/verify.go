package logstore

import (
	"fmt"

	"flotilla/raft/wire"
)

// Finding is one fault that Verify found.
type Finding struct {
	// Group is quarantined because of Err; NoGroup when the finding is about a file.
	Group wire.GroupID
	// Err is a *CorruptionError, *QuarantineError or *FormatError.
	Err error
	// Harmless says that everything could be read nevertheless.
	Harmless bool
}

// NoGroup is the Group of a finding about a file.
const NoGroup wire.GroupID = 1<<64 - 1

// String names group and fault.
func (f Finding) String() string {
	s := f.Err.Error()
	if f.Group != NoGroup {
		s = fmt.Sprintf("group %d: %s", f.Group, s)
	}
	if f.Harmless {
		s += " (harmless)"
	}
	return s
}

// Verify reads every record of the log in dir and reports the faults. It writes nothing, so it
// works on a read-only mount, and takes as long as a start. The node must be stopped. Errors are
// those of OpenReader.
func Verify(dir string, report func(Finding)) error {
	r, err := OpenReader(dir, func(c Corrupted) {
		report(Finding{Group: NoGroup, Err: c.Err, Harmless: c.Harmless})
	})
	if err != nil {
		return err
	}
	for _, g := range r.store.Groups() {
		if g.Err != nil {
			report(Finding{Group: g.Group, Err: g.Err})
		}
	}
	return r.Close()
}
