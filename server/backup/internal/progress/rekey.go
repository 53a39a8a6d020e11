package progress

import (
	"flotilla/catalog"
	"flotilla/server/backup/internal/local"
)

// A new series gives each keyspace a new base. New encryption keys begin a series, and so do --anew
// and another name for the same location.
//
// If the folder stays the same, it still contains the earlier uploads. So each keyspace keeps its
// position, and its changes continue from there. That keeps every point in time restorable while
// the new bases are uploaded.

// staysInFolder reports whether the settings now use the same folder as the settings was.
func staysInFolder(was, now catalog.Backup) bool {
	continues := now.Continues != 0 && now.Continues == was.Series
	return continues || (!was.IsZero() && local.FolderOf(was) == local.FolderOf(now))
}

// rekey begins a series in which the keyspaces keep their positions, but need a new base. The other
// groups lose their positions, so they are saved again from scratch.
func (t *tracker) rekey(series uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for g, p := range t.positions {
		p.BaseAt = 0
		t.positions[g] = p
		// Only keyspaces have names.
		if p.Name == "" {
			delete(t.positions, g)
		}
	}
	t.ofSeries = series
	t.counts.changes++
}
