package ship

import (
	"context"
	"time"

	"flotilla"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/progress"
	"flotilla/server/keyspaces"
)

// keyspaceObserver implements keyspaces.Shipper. Through it the node's keyspaces report what they
// apply, and ask what the backup still needs.
type keyspaceObserver struct {
	*local.Node
	positions *progress.Positions
	deletions *deletions
}

func (o keyspaceObserver) Applied(g flotilla.GroupID, index flotilla.Index, revision int64) {
	if o.positions.Series() != 0 {
		o.positions.Applied(g, index, revision, time.Now().UnixMilli())
	}
}

// BackupLag reports which writes of a keyspace are missing from the backup.
func (o keyspaceObserver) BackupLag(ctx context.Context, id flotilla.GroupID) keyspaces.BackupLag {
	return o.deletions.BackupLag(ctx, id)
}

// Shipped returns the index after which the backup still needs a keyspace's log, and whether it
// needs the log at all. It asks for the whole log while this node does not know the keyspace's
// position, as after a crash or while another node writes the first base.
func (o keyspaceObserver) Shipped(g flotilla.GroupID) (flotilla.Index, bool) {
	if index, known := o.positions.NeededAfter(g); known {
		// Keep the last shipped entry too: the next upload includes its hash.
		return max(index, 1) - 1, true
	}
	view := o.Host.View()
	return 0, view.Backup().Series != 0 && view.NameOf(g) != ""
}
