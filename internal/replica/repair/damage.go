package repair

import (
	"errors"

	"flotilla/raft"
	"flotilla/raft/logstore"
	"flotilla/raft/multiraft"
	"flotilla/snapshotstream"
)

// ErrDamaged is public as flotilla.ErrDamaged, which describes it.
var ErrDamaged = errors.New("the state machine's stored state is damaged")

// Damaged reports whether err means that a replica has lost data, which peers can supply again. A
// failed machine does not count, because it would fail again on the same log. Neither does a
// replica that the node may yet bring back automatically.
func Damaged(err error) bool {
	if multiraft.Passing(err) { // a transient fault
		return false
	}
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
