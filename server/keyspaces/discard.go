package keyspaces

import (
	"context"
	"time"

	"flotilla/catalog"
	"flotilla/internal/format/stage"
	"flotilla/internal/host/steward"
	"flotilla/raft/wire"
)

// Discard deletes a keyspace that was replaced, or a successor that has not got its name yet. The
// first stays as NAME-deleted-GROUP while the backup lacks its changes. Discard also finishes such
// a deletion, once the backup has them all. It refuses any other keyspace, and one that is kept
// until an operator deletes it.
func (lc *Lifecycle) Discard(ctx context.Context, id wire.GroupID) error {
	g, err := lc.findDiscardable(ctx, id)
	switch at := g.Stage(); {
	case err != nil || g.Name == "":
		return err
	case at == stage.Deleting && g.Last.NeedsNoBackup:
		return lc.finishWithoutBackup(ctx, &g)
	case at == stage.Deleting:
		_, err := lc.finishAfterBackup(ctx, id)
		return err
	case at == stage.Replaced && !lc.admin.View().Backup().IsZero():
		return lc.discardAfterBackup(ctx, &g)
	}
	return lc.admin.Discard(ctx, catalog.Discard{ID: id, Name: g.Name})
}

// DiscardUploaded is like Discard, but does not wait for the backup. That wait ends when the
// keyspace's leader confirms the upload, and a keyspace without a quorum has no leader. So the
// caller must have read the backup's copy, and have found it no older than the surviving replicas.
func (lc *Lifecycle) DiscardUploaded(ctx context.Context, id wire.GroupID) error {
	g, err := lc.findDiscardable(ctx, id)
	if err != nil || g.Name == "" {
		return err
	}
	return lc.admin.Discard(ctx, catalog.Discard{ID: id, Name: g.Name})
}

// findDiscardable returns the current row of group id, which has no name if the group is deleted.
// It fails if the keyspace is kept.
func (lc *Lifecycle) findDiscardable(ctx context.Context, id wire.GroupID) (catalog.Group, error) {
	if err := lc.admin.CatchUp(ctx); err != nil {
		return catalog.Group{}, err
	}
	g, _ := lc.admin.View().FindGroup(id)
	if g.Name != "" && g.Stage().IsKept() {
		return g, &wire.Error{Code: wire.CodeConflict, Group: id, Detail: g.Name + " is kept until an operator deletes it"}
	}
	return g, nil
}

// discardAfterBackup deletes the replaced keyspace g, unless an operator has kept it meanwhile.
// Nobody waits for that, so it leaves the second step to the backup.
func (lc *Lifecycle) discardAfterBackup(ctx context.Context, g *catalog.Group) error {
	newName := steward.FreeNameFor(lc.admin.View(), g.ID, g.FormerName, stage.DeletedSuffix(g.ID))
	change := catalog.SetAside{ID: g.ID, Name: g.Name, NewName: newName, Until: time.Now().Unix(), SparesKept: true}
	return lc.admin.SetAside(ctx, lc.withLastRevisions(ctx, change))
}
