package backup

import (
	"slices"

	"flotilla/catalog"
)

// New encryption keys begin a new series (a run of the backup with one location and one set of
// keys), because each keyspace needs a base that the new keys can open. The objects that were
// already shipped remain in the folder. So the changes continue from their old positions, and every
// point in time stays restorable while the new bases are uploaded.

// onlyRekeyed reports whether a backup stays at its location, and has other keys.
func onlyRekeyed(was, now catalog.Backup) bool {
	return !was.IsZero() &&
		backupLocationOf(was) == backupLocationOf(now) &&
		!slices.Equal(was.Recipients, now.Recipients)
}

// rekey begins a series in which the keyspaces keep their positions, but lack a base. The other
// groups are saved again.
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
