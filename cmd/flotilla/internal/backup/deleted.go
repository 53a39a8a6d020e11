package backup

import (
	"errors"
	"maps"
	"slices"

	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/internal/operator/backupcheck"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

// checkDeletions reports a fault for each verified keyspace whose deletion the cluster's own backup
// lacks. Like checkLags, it only notes that the cluster cannot tell.
func (t *verifyTally) checkDeletions(c connect.Connection, r *backup.Reader) {
	var gone []wire.GroupID
	for _, id := range slices.Sorted(maps.Keys(t.reached)) {
		if _, isRunning := t.running[id]; !isRunning && id != wire.MetadataGroup {
			gone = append(gone, id)
		}
	}
	if c.Client == nil || len(gone) == 0 {
		return
	}
	unsaved, err := clusterOf(c).UnsavedDeletions(c.BaseCtx, r, gone...)
	if err != nil {
		t.sh.PrintNotes([]string{"the backup may lack the last writes of deleted keyspaces: " + err.Error()})
	}
	for _, g := range unsaved {
		t.report(backup.Verdict{Name: g.Name, Group: g.ID, ToRevision: t.reached[g.ID], Err: backupcheck.ErrDeletionNotSaved})
	}
}

// isAwaited reports whether v only says that the last writes of a deleted keyspace are missing,
// while the nodes still have them. checkLags reports that as a lag.
func (t *verifyTally) isAwaited(v backup.Verdict) bool {
	return errors.Is(v.Err, backup.ErrEndsBeforeDeletion) && isDeletionOf(t.running[v.Group], "")
}
