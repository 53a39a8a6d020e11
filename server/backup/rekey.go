package backup

import (
	"slices"

	"flotilla/catalog"
)

// New encryption keys begin a new series (a run of the backup with one location and one set of
// keys), because each keyspace needs a base that they open. But what was shipped is still there. So
// the changes continue from where they are, and no moment is lost while the bases are being
// uploaded.

// onlyRekeyed reports whether a backup stays at its location, and has other keys.
func onlyRekeyed(was, now catalog.Backup) bool {
	return !was.IsZero() &&
		backupLocationOf(was) == backupLocationOf(now) &&
		!slices.Equal(was.Recipients, now.Recipients)
}

// rekey begins a series in which the keyspaces keep their positions, but lack a base. The other
// groups are saved again.
func (l *tracker) rekey(series uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for g, p := range l.positions {
		p.BaseAt = 0
		l.positions[g] = p
		if p.Name == "" {
			delete(l.positions, g)
		}
	}
	l.series = series
	l.changes++
}

// lacksBase reports whether the keyspace has had no base since rekey.
func (p position) lacksBase() bool { return p.BaseAt == 0 }
