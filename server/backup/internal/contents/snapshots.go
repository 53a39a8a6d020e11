package contents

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

// EachSnapshotHistory calls visit for each history in folder, which is records.GroupsFolder or a
// records.SnapshotsFolder. With NewestState, a history may come from the inventory. It then
// contains only its newest snapshot, which may have been lost since, and r.UsedInventory is set.
func (r *Reader) EachSnapshotHistory(
	ctx context.Context,
	folder string,
	need Scope,
	visit func(*History) error,
) error {
	if need == WholeHistory {
		return EachHistory(ctx, r.Bucket, r.TimelineID, folder, visit)
	}
	pieces, isShort := r.listFolderIfShort(ctx, folder)
	if !isShort {
		var err error
		pieces, err = r.snapshotsByInventory(ctx, folder)
		if err != nil {
			return err
		} else if len(pieces) == 0 {
			return EachHistory(ctx, r.Bucket, r.TimelineID, folder, visit)
		}
		r.UsedInventory = true
	}

	byGroup := map[wire.GroupID][]Piece{}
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
// without snapshots, and so contains no catalog.
func (r *Reader) snapshotsByInventory(ctx context.Context, folder string) (pieces []Piece, _ error) {
	v, err := r.currentInventory(ctx, folder)
	if errors.Is(err, ErrInventoryUnusable) {
		return nil, nil
	} else if err != nil || !v.Complete || !v.hasCatalog() {
		return nil, err
	}
	for id := range v.Entries {
		if id.Name == "" && strings.HasPrefix(records.SnapshotsFolder(r.TimelineID, id.Group), folder) {
			pieces = append(pieces, v.Pieces(r.TimelineID, id)...)
		}
	}
	return pieces, nil
}

// FindSnapshots returns the snapshots that EachSnapshotHistory finds of one group, oldest first.
func (r *Reader) FindSnapshots(ctx context.Context, id wire.GroupID, need Scope) (snapshots []Piece, _ error) {
	folder := records.SnapshotsFolder(r.TimelineID, id)
	err := r.EachSnapshotHistory(ctx, folder, need, func(history *History) error {
		snapshots = history.OfKind(records.KindSnapshot)
		return nil
	})
	return snapshots, err
}

// NewestSnapshot returns the newest snapshot that the bucket contains of one group.
func (r *Reader) NewestSnapshot(ctx context.Context, id wire.GroupID) (_ Piece, found bool, _ error) {
	// The result is as reliable as a listing, so the caller has no reason to try again with one.
	defer func(was bool) { r.UsedInventory = was }(r.UsedInventory)
	r.UsedInventory = false

	snapshots, err := r.FindSnapshots(ctx, id, NewestState)
	if err == nil && r.UsedInventory && len(snapshots) > 0 {
		snapshots, err = r.ListPieces(ctx, []string{snapshots[len(snapshots)-1].Object.Key})
		if err == nil && len(snapshots) == 0 {
			snapshots, err = r.FindSnapshots(ctx, id, WholeHistory)
		}
	}
	if err != nil || len(snapshots) == 0 {
		return Piece{}, false, err
	}
	return snapshots[len(snapshots)-1], true, nil
}
