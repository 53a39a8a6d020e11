package logstore

import (
	"errors"
	"fmt"

	"flotilla/raft/wire"
)

// Finding is one fault that Verify found.
type Finding struct {
	// Group is the group that Err takes out of service (quarantines) on this node. It is NoGroup if
	// the finding is about a damaged place in a file, and not about one group.
	Group wire.GroupID
	// Err is a *CorruptionError, *QuarantineError or *FormatError.
	Err error
	// Harmless says that all that the groups still need could be read nevertheless.
	Harmless bool
}

// NoGroup is the Group of a finding about a file.
const NoGroup wire.GroupID = 1<<64 - 1

// String names group and fault.
func (f Finding) String() string {
	s := f.Err.Error()
	if damage, ok := errors.AsType[*CorruptionError](f.Err); ok && f.Harmless {
		s = damage.describe() // nothing has to be rebuilt
	}
	if f.Group != NoGroup {
		s = fmt.Sprintf("group %d: %s", f.Group, s)
	}
	if f.Harmless {
		s += " (harmless)"
	}
	return s
}

// Verify reads every record of the log in dir, and passes each fault to report. It writes nothing,
// so it works on a read-only mount. It takes as long as opening the log at a node's start. The node
// must be stopped. Damage is not returned as an error; the errors are those of OpenReader.
func Verify(dir string, report func(Finding)) error {
	var damage []Corrupted
	r, err := OpenReader(dir, func(c Corrupted) { damage = append(damage, c) })

	// Only the end of the log shows whether a damaged record is still needed: its entries may have
	// been compacted since, or its group dropped.
	nothingIsLost := err == nil && r.isWhole
	for _, c := range damage {
		report(Finding{Group: NoGroup, Err: c.Err, Harmless: c.Harmless || nothingIsLost})
	}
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
