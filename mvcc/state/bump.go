package state

import (
	"io"
	"slices"
)

// alarmNoSpace is the type of etcd's alarm NOSPACE.
const alarmNoSpace = 1

// Bump copies a stream, with its revision raised by n > 0 and compacted there. Keys keep their revisions. The records that the
// compaction makes obsolete stay in the stream, and the replica that restores it sweeps them.
func Bump(to io.Writer, from io.Reader, n int64) error {
	r, err := NewReader(from)
	if err != nil {
		return err
	}
	h := r.Head()
	if n < 1 || n > maxRevision-h.Revision {
		return invalid("revision %d cannot rise by %d", h.Revision, n)
	}
	h.Revision += n
	h.Compacted = h.Revision
	// The compaction may have made room. If not, the next put raises the alarm again.
	h.Alarms = slices.DeleteFunc(slices.Clone(h.Alarms), func(a Alarm) bool { return a == Alarm{Type: alarmNoSpace} })
	w := NewWriter(to, h)
	if err := r.Visit(Visitor{w.User, w.Role, w.Lease, w.Record}); err != nil {
		return err
	}
	return w.Close()
}
