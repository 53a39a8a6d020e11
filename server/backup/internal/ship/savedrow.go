package ship

import (
	"context"
	"time"

	"flotilla"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/local"
)

// A keyspace's row in the catalog records its last access rules, and its order among the owners of
// its name (catalog.Tenure). A restore needs that as much as the data. So the backup counts as
// lagging for a keyspace that is about to be discarded, until a saved catalog contains its row.

// missingCatalog describes that lag, for keyspaces.BackupLag.
const missingCatalog = "the last changes of the catalog"

// catalogPoll is the first pause of a node that is asked for a row, and waits for its upload.
const catalogPoll = 2 * time.Millisecond

// savedRowService asks a node whether it saved a catalog with the present row of a keyspace.
var savedRowService = peerrpc.NewService(
	"backup.row", peerrpc.Record[savedRowRequest](&local.Codec), peerrpc.Record[savedRowReply](&local.Codec),
)

// savedRowRequest carries the name that the caller knows, because the node's catalog may be older.
type savedRowRequest struct {
	Group flotilla.GroupID
	Name  string `max:"name"`
}

type savedRowReply struct {
	IsSaved bool
	// Failing says that the node's last attempt to save the catalog failed.
	Failing bool
}

// isMissingRow reports whether the present row of keyspace id may be missing from the saved
// catalogs, and whether the uploads of the catalog fail.
func (d *deletions) isMissingRow(ctx context.Context, id flotilla.GroupID) (missing, failing bool) {
	ctx, cancel := context.WithTimeout(ctx, 2*local.ShipNowTimeout)
	defer cancel()

	// All nodes are asked, because one without a replica of group 0 may not know the coordinator.
	request := savedRowRequest{Group: id, Name: d.Host.View().NameOf(id)}
	for a := range savedRowService.Each(ctx, d.Host, d.Host.Reached(), request) {
		if a.Reply.IsSaved {
			return false, false
		}
		failing = failing || a.Reply.Failing
	}
	return true, failing
}

// serveSavedRow answers savedRowService. A coordinator that has not saved the row does so at once.
// After a failure it leaves that to its rounds, or else each waiting deletion would cause an
// upload.
func (d *deletions) serveSavedRow(ctx context.Context, _ flotilla.NodeID, q savedRowRequest) (savedRowReply, error) {
	ctx, cancel := context.WithTimeout(ctx, local.ShipNowTimeout)
	defer cancel()
	for began := time.Now(); ; {
		saved := d.coverage.savedRow(q.Group)
		present, _ := d.Host.View().FindGroup(q.Group)
		reply := savedRowReply{
			IsSaved: saved.Name == q.Name && saved.Access.Equal(present.Access),
			Failing: d.WorkErrors.First(local.WorkCatalog, local.WorkShipping) != "",
		}
		if reply.IsSaved || reply.Failing || !d.IsCoordinator() {
			return reply, nil
		}
		// An upload that is under way may contain an earlier catalog. The next one then serves all
		// deletions that began meanwhile.
		if !d.uploadJobs.isRunning(wire.MetadataGroup) {
			d.trigger.shipNow(ctx)
		}
		// Hundreds of deletions may wait here for a large catalog, and must not slow its upload.
		pause := max(catalogPoll, time.Since(began)/4)
		if !d.uploadJobs.isRunning(wire.MetadataGroup) && d.coverage.savedRow(q.Group).Name != q.Name {
			pause = local.PollInterval / 10 // The round began no upload, so do not hurry the next.
		}
		if syncutil.Sleep(ctx, pause) != nil {
			return reply, nil
		}
	}
}
