package backup

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/stage"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

// The catalog that a deletion saves shows how far the keyspace's backup must reach. A bucket that
// has lost its last uploads may have lost that catalog too, and then shows the keyspace as running.
// Only the cluster can tell that it is not.

// errDeletionNotSaved says that the backup shows a keyspace as running which the cluster has
// deleted.
var errDeletionNotSaved = fmt.Errorf("%w: it ends before the keyspace's deletion, and may lack its last writes",
	backup.ErrNoMoment)

// unsavedDeletions takes groups that do not run, and returns the saved rows of those that the
// cluster has deleted, while the newest catalog in its own backup has them under their names. A
// forced deletion does not wait for the next catalog, so this does, for a limited time.
func unsavedDeletions(c connect.Connection, r *backup.Reader, groups ...wire.GroupID) ([]catalog.Group, error) {
	for began := time.Now(); ; {
		unsaved, err := deletedButSavedAsLive(c, r, groups)
		if err != nil || len(unsaved) == 0 || time.Since(began) > shippingTimeout {
			return unsaved, err
		}
		if err := syncutil.Sleep(c.BaseCtx, time.Second); err != nil {
			return nil, err
		}
	}
}

// deletedButSavedAsLive is unsavedDeletions without the wait.
func deletedButSavedAsLive(c connect.Connection, r *backup.Reader, groups []wire.GroupID) ([]catalog.Group, error) {
	saved, err := r.NewestCatalog(c.BaseCtx)
	if backup.IsUnsound(err) {
		return nil, nil // Both a restore and a verification report a catalog that is unusable.
	} else if err != nil {
		return nil, err
	}
	var asked ops.Declaration
	for _, id := range groups {
		if g, _ := saved.FindGroup(id); g.Name != "" && g.Stage() == stage.Live {
			asked.Keyspaces = append(asked.Keyspaces, ops.DeclaredKeyspace{Name: g.Name})
		}
	}
	if len(asked.Keyspaces) == 0 {
		return nil, nil
	}

	described, err := ops.Describe.Call(c.BaseCtx, connect.PerRequest{Connection: c}, asked)
	if err != nil {
		return nil, fmt.Errorf("ask the cluster whether it has deleted %s: %w", asked.Keyspaces[0].Name, err)
	}
	var deleted []catalog.Group
	for _, k := range described.Keyspaces {
		// The name may have been given to another keyspace since.
		id, found := saved.Keyspace(k.Name)
		if found && (k.Deleted || (k.Group != 0 && k.Group != id)) {
			g, _ := saved.FindGroup(id)
			deleted = append(deleted, g)
		}
	}
	return deleted, nil
}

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
	unsaved, err := unsavedDeletions(c, r, gone...)
	if err != nil {
		t.sh.PrintNotes([]string{"the backup may lack the last writes of deleted keyspaces: " + err.Error()})
	}
	for _, g := range unsaved {
		t.report(backup.Verdict{Name: g.Name, Group: g.ID, ToRevision: t.reached[g.ID], Err: errDeletionNotSaved})
	}
}

// isAwaited reports whether v only says that the last writes of a deleted keyspace are missing,
// while the nodes still have them. checkLags reports that as a lag.
func (t *verifyTally) isAwaited(v backup.Verdict) bool {
	return errors.Is(v.Err, backup.ErrEndsBeforeDeletion) && isDeletionOf(t.running[v.Group], "")
}
