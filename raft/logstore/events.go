package logstore

import "flotilla/raft/wire"

// Event is something that an operator should know: one of the types below. Options.Events is called
// from whichever goroutine saw it, without a lock held; it must not block and must not call
// the Store.
type Event interface{ event() }

// Opened says that the store has been opened, and what it has found on the disk.
type Opened struct {
	Groups      int    // the number of groups that have a log
	Quarantined int    // how many groups are out of service because of damage
	Generations int    // the number of log files (segments)
	Blobs       uint64 // the number of blobs, each of which holds the updates of one commit
	Bytes       int64  // the total size of the log files
}

// Rotated says that a new log file has become the active one, to which commits are written. Here
// and in the other events, Generation is the number of a log file (a segment). It is not the
// wire.Generation of the data directory.
type Rotated struct{ Generation uint32 }

// Unlinked says that a log file was removed, because it held no live entry. An entry is live while
// it is still part of the log of its group.
type Unlinked struct {
	Generation uint32
	Bytes      int64
}

// Draining says that the live entries of the oldest log file are being copied to the active one, so
// that it can be removed.
type Draining struct {
	Generation uint32
	LiveBytes  int64
}

// Corrupted reports damage. If Harmless is set, all data could still be read.
type Corrupted struct {
	Err      *CorruptionError
	Harmless bool
}

// Quarantined says that a group is out of service on this node because of damage.
type Quarantined struct {
	Group wire.GroupID
	Err   error
}

// Fenced says that a write has failed with an unknown outcome. The Store has halted and takes no
// more commits. Despite its name, this has nothing to do with the fence of epochs.
type Fenced struct{ Err error }

// SpaceLow says that entries are being refused for lack of space.
type SpaceLow struct{ FreeBytes, NeedBytes int64 }

// SpaceBack says that entries are accepted again.
type SpaceBack struct{ FreeBytes int64 }

// HousekeepingFailed says that the upkeep of the log files has failed, which loses no data. What
// names the task, such as preparing the next file, removing an old one, or sealing a finished one,
// after which it is read without bbolt.
type HousekeepingFailed struct {
	What string
	Err  error
}

func (Opened) event()             {}
func (Rotated) event()            {}
func (Unlinked) event()           {}
func (Draining) event()           {}
func (Corrupted) event()          {}
func (Quarantined) event()        {}
func (Fenced) event()             {}
func (SpaceLow) event()           {}
func (SpaceBack) event()          {}
func (HousekeepingFailed) event() {}
