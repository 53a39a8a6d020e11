package progress

import (
	"flotilla/catalog"
	"flotilla/server/backup/internal/local"
)

// The backup of a keyspace consists of bases, which are full copies, and of the changes after them.
// A series is a run of the backup with one location and one set of encryption keys (Recipients).
// It gives each keyspace a new base. New keys begin a series, and so do --anew and another name for
// the same location.
//
// If the folder stays the same, it still has the objects that were already uploaded. So each
// keyspace keeps its position, which says up to which log index it is uploaded, and its changes
// continue from there. That keeps every point in time restorable while the new bases are uploaded.

// staysInFolder reports whether the series of now goes to the folder of the settings was.
func staysInFolder(was, now catalog.Backup) bool {
	continues := now.Continues != 0 && now.Continues == was.Series
	return continues || (!was.IsZero() && local.BackupLocationOf(was) == local.BackupLocationOf(now))
}

// rekey begins a series in which the keyspaces keep their positions, but lack a base. The groups
// that are no keyspaces lose their positions, so they are saved again from scratch.
func (t *tracker) rekey(series uint64) {
	t.Mu.Lock()
	defer t.Mu.Unlock()
	for g, p := range t.Positions {
		p.BaseAt = 0
		t.Positions[g] = p
		// A group without a name is no keyspace.
		if p.Name == "" {
			delete(t.Positions, g)
		}
	}
	t.ofSeries = series
	t.counts.changes++
}

// IsMissingBase reports whether the keyspace has had no base since rekey.
func (p Position) IsMissingBase() bool { return p.BaseAt == 0 }
