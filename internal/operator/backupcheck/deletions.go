package backupcheck

import (
	"context"
	"fmt"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/stage"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

// A deletion saves a catalog, which records the point that the keyspace's backup must reach. If the
// bucket loses its last uploads, it may lose that catalog too. The backup then shows the keyspace
// as live, and only the cluster knows that it was deleted.

// ErrDeletionNotSaved means that the cluster has deleted a keyspace that the backup shows as live.
var ErrDeletionNotSaved = fmt.Errorf("%w: it ends before the keyspace's deletion, and may lack its last writes",
	backup.ErrNoMoment)

// CatalogReader is the part of *backup.Reader that reads the saved catalog.
type CatalogReader interface {
	NewestCatalog(context.Context) (*catalog.View, error)
}

// UnsavedDeletions returns the saved rows of the groups that the cluster has deleted, but that the
// newest saved catalog shows as live. r must read the cluster's own backup, and none of groups may
// be running. A forced deletion returns before its catalog is saved, so UnsavedDeletions waits for
// up to ShippingTimeout before it reports one.
func (c Cluster) UnsavedDeletions(ctx context.Context, r CatalogReader, groups ...wire.GroupID) ([]catalog.Group, error) {
	for began := time.Now(); ; {
		unsaved, err := c.deletedButSavedAsLive(ctx, r, groups)
		if err != nil || len(unsaved) == 0 || time.Since(began) > ShippingTimeout {
			return unsaved, err
		}
		if err := syncutil.Sleep(ctx, time.Second); err != nil {
			return nil, err
		}
	}
}

// deletedButSavedAsLive is UnsavedDeletions without the wait.
func (c Cluster) deletedButSavedAsLive(ctx context.Context, r CatalogReader, groups []wire.GroupID) ([]catalog.Group, error) {
	saved, err := r.NewestCatalog(ctx)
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

	described, err := ops.Describe.Call(ctx, c, asked)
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
