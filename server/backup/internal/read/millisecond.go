package read

import (
	"context"
	"fmt"
	"time"

	"flotilla/server/backup/internal/contents"
)

// The backup dates commands in whole milliseconds, and a time selects all commands of its
// millisecond. A finer time may thus select a write that was sent after it. With Source.ExactTimes
// a reader refuses such a time.

// MillisecondError says that a time lies within a millisecond in which a keyspace was written, so
// that the backup cannot tell whether the time or the write came first. It is exported for
// flotilla's own packages.
type MillisecondError struct {
	Name string
	At   time.Time
	// Before and After are the revisions at the beginning and at the end of the millisecond. Before
	// is 0 if the backup contains nothing earlier.
	Before, After int64
}

// Error names both revisions. It is exported for flotilla's own packages.
func (e *MillisecondError) Error() string {
	at, millisecond := e.At.UTC().Format(time.RFC3339Nano), e.At.UnixMilli()
	if e.Before == 0 {
		return fmt.Sprintf("the backup of keyspace %s begins in the millisecond of %s, and its times are no finer: "+
			"the time %s gives revision %d", e.Name, at, contents.FormatTime(millisecond), e.After)
	}
	return fmt.Sprintf("keyspace %s was written in the millisecond of %s, and the backup's times are no finer: "+
		"the time %s gives revision %d, and %s gives revision %d",
		e.Name, at, contents.FormatTime(millisecond-1), e.Before, contents.FormatTime(millisecond), e.After)
}

// mustBeExact reports whether at is to be refused if it shares its millisecond with a write.
func (r *Replayer) mustBeExact(at time.Time) bool {
	return r.exactTimes && at.Nanosecond()%int(time.Millisecond) != 0
}

// noteMillisecond is called before s takes a command of the millisecond that it is replayed to.
func (s *State) noteMillisecond() error {
	if s.beforeMillisecond != 0 {
		return nil
	}
	err := s.flush()
	s.beforeMillisecond = s.Revision
	return err
}

// checkMillisecond sets s.inexact if at must be exact, and is not. s is the result of replaying c
// up to that time.
func (r *Replayer) checkMillisecond(
	ctx context.Context,
	history *contents.History,
	c contents.Chain,
	s *State,
	at time.Time,
) error {
	if !r.mustBeExact(at) {
		return nil
	}
	before := s.beforeMillisecond
	if c.Base.Last >= at.UnixMilli() {
		// The base may have writes of that millisecond, which only a replay from an earlier one
		// shows.
		before = 0
		m := contents.Moment{Time: contents.TimeAt(at.UnixMilli() - 1)}
		if earlier, found, _ := history.ChainTo(m); found {
			state, _, err := r.replay(ctx, earlier, m, earlier.Base.To, contents.NewTimeOrder(history))
			if err == nil {
				before, err = state.Revision, state.Close()
			}
			if err != nil && !contents.IsPieceError(err) {
				return err
			}
		}
	} else if before == 0 {
		return nil
	}
	if before != s.Revision {
		s.inexact = &MillisecondError{Name: c.Base.Name, At: at, Before: before, After: s.Revision}
	}
	return nil
}
