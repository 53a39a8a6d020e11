package backup

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"flotilla/raft/wire"
	"flotilla/server/backup/internal/records"
)

// A group that is not a keyspace is saved as snapshots. The retention keeps one of each day, and
// of the catalog one for each change. In most backups one request lists them all.
// A reader that needs only the newest snapshots therefore takes them from the inventory only
// if the listing fills a page.

// eachSnapshotHistory calls visit for each history in folder, which is records.GroupsFolder or a
// records.SnapshotsFolder. With newestState, a history may come from the inventory. It then has
// only its newest snapshot, which may have been lost since, and r.usedInventory is set.
func (r *Reader) eachSnapshotHistory(
	ctx context.Context,
	folder string,
	need scope,
	visit func(*History) error,
) error {
	if need == wholeHistory {
		return eachHistory(ctx, r.bucket, r.timelineID, folder, visit)
	}
	pieces, isShort := r.listFolderIfShort(ctx, folder)
	if !isShort {
		var err error
		pieces, err = r.snapshotsByInventory(ctx, folder)
		if err != nil {
			return err
		} else if len(pieces) == 0 {
			return eachHistory(ctx, r.bucket, r.timelineID, folder, visit)
		}
		r.usedInventory = true
	}

	byGroup := map[wire.GroupID][]piece{}
	for _, p := range pieces {
		byGroup[p.Group] = append(byGroup[p.Group], p)
	}
	for _, id := range slices.Sorted(maps.Keys(byGroup)) {
		if err := visit(&History{byGroup[id]}); err != nil {
			return err
		}
	}
	return nil
}

// snapshotsByInventory returns the newest snapshot of each group in folder, and the markers of
// their deletions. It returns nothing if the inventory cannot be relied on, as when it was written
// without snapshots, and so has no catalog.
func (r *Reader) snapshotsByInventory(ctx context.Context, folder string) (pieces []piece, _ error) {
	v, err := r.currentInventory(ctx, folder)
	if errors.Is(err, errInventoryUnusable) {
		return nil, nil
	} else if err != nil || !v.complete || !v.hasCatalog() {
		return nil, err
	}
	for id := range v.entries {
		if id.Name == "" && strings.HasPrefix(records.SnapshotsFolder(r.timelineID, id.Group), folder) {
			pieces = append(pieces, v.pieces(r.timelineID, id)...)
		}
	}
	return pieces, nil
}

// findSnapshots returns the snapshots that eachSnapshotHistory finds of one group, oldest first.
func (r *Reader) findSnapshots(ctx context.Context, id wire.GroupID, need scope) (snapshots []piece, _ error) {
	folder := records.SnapshotsFolder(r.timelineID, id)
	err := r.eachSnapshotHistory(ctx, folder, need, func(history *History) error {
		snapshots = history.ofKind(records.KindSnapshot)
		return nil
	})
	return snapshots, err
}

// newestSnapshot returns the newest snapshot that the bucket has of one group.
func (r *Reader) newestSnapshot(ctx context.Context, id wire.GroupID) (_ piece, found bool, _ error) {
	// The result is that of a listing, so the caller has no reason to try again with one.
	defer func(was bool) { r.usedInventory = was }(r.usedInventory)
	r.usedInventory = false

	snapshots, err := r.findSnapshots(ctx, id, newestState)
	if err == nil && r.usedInventory && len(snapshots) > 0 {
		snapshots, err = r.listPieces(ctx, []string{snapshots[len(snapshots)-1].object.Key})
		if err == nil && len(snapshots) == 0 {
			snapshots, err = r.findSnapshots(ctx, id, wholeHistory)
		}
	}
	if err != nil || len(snapshots) == 0 {
		return piece{}, false, err
	}
	return snapshots[len(snapshots)-1], true, nil
}
