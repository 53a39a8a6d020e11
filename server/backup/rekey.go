package backup

import (
	"slices"

	"flotilla/catalog"
)

// The backup of a keyspace consists of bases, which are full copies, and of the changes after them.
// A series is a run of the backup with one location and one set of encryption keys (Recipients).
// New keys begin a new series, because each keyspace needs a base that the new keys can open.
//
// If only the keys change, the objects that were already uploaded remain in the same folder. So
// each keyspace keeps its position, which says up to which log index it is uploaded, and its
// changes continue from there. That keeps every point in time restorable while the new bases are
// uploaded.

// onlyRekeyed reports whether a backup stays at its location, and has other keys.
func onlyRekeyed(was, now catalog.Backup) bool {
	return !was.IsZero() &&
		backupLocationOf(was) == backupLocationOf(now) &&
		!slices.Equal(was.Recipients, now.Recipients)
}

// rekey begins a series in which the keyspaces keep their positions, but lack a base. The groups
// that are no keyspaces lose their positions, so they are saved again from scratch.
func (t *tracker) rekey(series uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for g, p := range t.positions {
		p.BaseAt = 0
		t.positions[g] = p
		// A group without a name is no keyspace.
		if p.Name == "" {
			delete(t.positions, g)
		}
	}
	t.series = series
	t.changes++
}

// lacksBase reports whether the keyspace has had no base since rekey.
func (p position) lacksBase() bool { return p.BaseAt == 0 }
