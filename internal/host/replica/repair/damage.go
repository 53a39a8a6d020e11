package repair

import (
	"errors"

	"flotilla/raft"
	"flotilla/raft/logstore"
	"flotilla/raft/multiraft"
	"flotilla/snapshotstream"
)

// ErrDamaged may be returned by a state machine's Apply that finds its stored state corrupt. It is
// public as flotilla.ErrDamaged, whose comment says what then becomes of the replica.
var ErrDamaged = errors.New("the state machine's stored state is damaged")

// Damaged reports whether err, the fault of a replica, means that it has lost data which peers can
// supply again. That is so if its log, its snapshot or its machine's files are damaged, unreadable
// or contradictory, or if a majority has outvoted its state.
//
// An error of the state machine's own logic does not count, because a rebuilt replica would fail
// again on the same log. Neither does a transient fault, after which the node may restart the
// replica automatically.
func Damaged(err error) bool {
	// Passing reports whether the fault is transient.
	if multiraft.Passing(err) {
		return false
	}
	// A CorruptionError says that the log's bytes on disk differ from those written, and a
	// QuarantineError that an earlier start has found the log corrupt.
	var record *logstore.CorruptionError
	var known *logstore.QuarantineError
	return errors.As(err, &record) ||
		errors.As(err, &known) ||
		errors.Is(err, snapshotstream.ErrCorrupt) ||
		errors.Is(err, raft.ErrInconsistent) ||
		errors.Is(err, ErrDamaged) ||
		errors.Is(err, multiraft.ErrLogUnread) ||
		multiraft.Outvoted(err)
}
