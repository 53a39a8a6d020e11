package backup

import (
	"errors"
	"fmt"
	"time"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/internal/operator/restorepoint"
	"flotilla/internal/util/textutil"
	"flotilla/server/backup"
)

// This file reads the times that commands take.

// TimeLayout formats a time in the backup. It includes milliseconds, so that passing a printed time
// to --at selects the same state.
const TimeLayout = restorepoint.TimeLayout

func formatTime(t time.Time) string { return t.UTC().Format(TimeLayout) }

// readTime returns the value of a flag that names a past time, or the zero time without one. It
// prints on stderr how it has understood the value.
func readTime(s *cmdline.Settings, flag string) time.Time {
	if !s.Given(flag) {
		return time.Time{}
	}
	// A relative time must not inherit the clock's nanoseconds, for which it might be refused.
	at, ok := textutil.ParseTime(s.Text(flag), time.Now().Truncate(time.Millisecond))
	switch {
	case !ok || at.IsZero():
		s.Refuse("--%s %.60q: it must be a time like 2026-03-01T12:00:00Z, '2026-03-01 12:00 +0100', @1772366400, '10 minutes ago' or '1 day ago'",
			flag, s.Text(flag))
	case at.After(time.Now()):
		s.Refuse("--%s %s is in the future: this machine's clock says %s",
			flag, at.Format(time.RFC3339), time.Now().In(at.Location()).Format(time.RFC3339))
	default:
		s.Warn(fmt.Sprintf("--%s is read as %s", flag, describeTime(at)))
	}
	return at
}

// describeTime gives a time in UTC, as all output has it, and also in the zone in which it was
// read.
func describeTime(at time.Time) string {
	text := formatTime(at)
	if isFinerThanBackup(at) {
		text = at.UTC().Format(time.RFC3339Nano)
	}
	if _, offset := at.Zone(); offset != 0 {
		text += at.Format(" (2006-01-02 15:04:05 -07:00)")
	}
	return text
}

// isFinerThanBackup reports whether a time lies within one of the backup's milliseconds.
func isFinerThanBackup(at time.Time) bool { return !at.Equal(at.Truncate(time.Millisecond)) }

// classifyInexactTime gives a *backup.MillisecondError its exit code, and returns any other error
// unchanged. revisionFlag is the flag with which the command takes a revision, if it has one.
func classifyInexactTime(err error, revisionFlag string) error {
	e, ok := errors.AsType[*backup.MillisecondError](err)
	if !ok {
		return err
	}
	hint := "give the time in whole milliseconds"
	if revisionFlag != "" && e.Before != 0 {
		hint += fmt.Sprintf(", or %s %d for the state before that millisecond, or %[1]s %[3]d for the one after it",
			revisionFlag, e.Before, e.After)
	}
	return exit.Named(exit.Precondition, "ambiguous_time", err, hint)
}
