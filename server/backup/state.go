package backup

import (
	"io"
	"iter"
	"time"

	"flotilla/internal/format/mvccwire"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/read"
)

// State is a keyspace as it was at some moment, in a temporary directory. It must be closed.
type State struct {
	// Group is the group that held the keyspace at that time.
	Group    wire.GroupID
	Revision int64
	// Time is the time of the last command in the state. If no command was replayed, it is the time
	// of the base.
	Time time.Time
	// Latest is set if the backup contains no later state of this group.
	Latest bool
	// Complete is the time up to which the keyspace is known to have had this state. A write after
	// that time may never have been uploaded. Complete is zero unless Latest is set.
	Complete time.Time
	// Successor is a later group that took over the keyspace's name, but cannot be restored
	// because the backup contains no base of it. It is 0 if there is no such group.
	Successor wire.GroupID
	// Avoided holds a sentence for each unusable object that the restore worked around.
	Avoided []string
	// Absence, unless it is nil, says that the keyspace was deleted or replaced while the backup
	// was stopped or at another location. It may have taken later writes. It is nil unless Latest
	// is set.
	Absence *Absence

	// replayed is nil in a State that no Reader made.
	replayed *read.State
}

func newState(s *read.State) *State {
	return &State{
		Group:     s.Group,
		Revision:  s.Revision,
		Time:      s.Time,
		Latest:    s.Latest,
		Complete:  s.Complete,
		Successor: s.Successor,
		Avoided:   s.Avoided,
		Absence:   s.Absence,
		replayed:  s,
	}
}

// WriteTo writes the state as the stream that Client.RestoreKeyspace takes.
func (s *State) WriteTo(w io.Writer) (int64, error) { return s.replayed.WriteTo(w) }

// Pairs yields the keys of the state that are in a range, in order. It is exported for flotilla's
// own packages.
func (s *State) Pairs(keys mvccwire.KeyRange) iter.Seq2[mvccwire.KeyValue, error] {
	return s.replayed.Pairs(keys)
}

// TakesNoWrites reports whether the keyspace followed a source in this state, or was fenced by its
// successor. It is exported for flotilla's own packages.
func (s *State) TakesNoWrites() bool { return s.replayed.TakesNoWrites() }

// PrecedesRecovery reports whether a recovery closely follows the time that selected the state.
// That recovery may have lost writes from before that time. It is exported for flotilla's own
// packages.
func (s *State) PrecedesRecovery() bool { return s.replayed != nil && s.replayed.PrecedesRecovery() }

// Close removes the temporary directory.
func (s *State) Close() error {
	if s.replayed == nil {
		return nil
	}
	return s.replayed.Close()
}
