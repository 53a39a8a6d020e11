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

// A keyspace's row in the catalog has its last access, and its location among the keyspaces of its
// name (catalog.Tenure). A restore needs that as much as the data. So the backup counts as lagging
// for a keyspace that is about to go, until a saved catalog has its row.

// isMissingCatalog describes what the backup lacks meanwhile, for keyspaces.BackupLag.
const isMissingCatalog = "the last changes of the catalog"

// catalogPoll is the first pause of a node that is asked for a row, and waits for its upload.
const catalogPoll = 2 * time.Millisecond

// savedRowService asks a node whether it has saved a catalog with the present row of a keyspace.
var savedRowService = peerrpc.NewService(
	"backup.row", peerrpc.Record[savedRowRequest](&local.Codec), peerrpc.Record[savedRowReply](&local.Codec),
)

// savedRowRequest has the name that the caller knows, because the node's catalog may be older.
type savedRowRequest struct {
	Group flotilla.GroupID
	Name  string `max:"name"`
}

type savedRowReply struct {
	IsSaved bool
	// Failing says that the node's last attempt to save the catalog has failed.
	Failing bool
}

// isMissingRow reports whether the backup may lack a catalog that it needs before keyspace id goes,
// and whether the uploads of that catalog fail.
func (d *deletions) isMissingRow(ctx context.Context, id flotilla.GroupID) (lacks, failing bool) {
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

// serveSavedRow answers savedRowService. A coordinator that has yet to save the row does so at
// once. After a failure it leaves that to its rounds, or else each waiting deletion would cause an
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
		// An upload that is under way may be of an earlier catalog. The next one then serves all
		// deletions that have begun meanwhile.
		if !d.uploadJobs.has(wire.MetadataGroup) {
			d.trigger.shipNow(ctx)
		}
		// Hundreds of deletions may wait here for a large catalog, and must not slow its upload.
		pause := max(catalogPoll, time.Since(began)/4)
		if !d.uploadJobs.has(wire.MetadataGroup) && d.coverage.savedRow(q.Group).Name != q.Name {
			pause = local.PollInterval / 10 // The round has begun no upload, so do not hurry the next.
		}
		if syncutil.Sleep(ctx, pause) != nil {
			return reply, nil
		}
	}
}
