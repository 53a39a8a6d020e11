package state

import (
	"io"
	"slices"
)

// alarmNoSpace is the type of etcd's alarm NOSPACE.
const alarmNoSpace = 1

// Bump copies a stream, with its revision raised by n > 0 and compacted there.
func Bump(to io.Writer, from io.Reader, n int64) error {
	return Copy(to, from, func(h *Head) error { return h.Bump(n) })
}

// Bump raises the revision by n > 0, and compacts there. Keys keep their revisions. The records that the compaction makes obsolete
// stay in the stream, and the replica that restores it sweeps them.
func (h *Head) Bump(n int64) error {
	if n < 1 || n > maxRevision-h.Revision {
		return invalid("revision %d cannot rise by %d", h.Revision, n)
	}
	h.Revision += n
	h.Compacted = h.Revision
	// The compaction may have made room. If not, the next put raises the alarm again.
	h.Alarms = slices.DeleteFunc(slices.Clone(h.Alarms), func(a Alarm) bool { return a == Alarm{Type: alarmNoSpace} })
	return nil
}

// Copy copies a stream, and lets edit change its head. If that lowers the revision, the later records are left out.
func Copy(to io.Writer, from io.Reader, edit func(*Head) error) error {
	r, err := NewReader(from)
	if err != nil {
		return err
	}
	h := r.Head()
	if err := edit(&h); err != nil {
		return err
	}
	w := NewWriter(to, h)
	record := func(c Record) error {
		if c.Revision > h.Revision {
			return nil
		}
		return w.Record(c)
	}
	if err := r.Visit(Visitor{w.User, w.Role, w.Lease, record}); err != nil {
		return err
	}
	return w.Close()
}
