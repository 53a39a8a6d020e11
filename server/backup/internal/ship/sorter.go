package ship

import (
	"cmp"
	"context"
	"errors"

	"flotilla/internal/sys/fileutil"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/storage"
	"flotilla/server/backup/internal/timeline"
)

const (
	// MaxSpoolBytes and maxSpoolSections limit the temporary file into which a batch of packs is
	// downloaded. It also takes at most an eighth of the free disk space.
	MaxSpoolBytes    = 4 << 30
	maxSpoolSections = 1 << 19
	// maxPacksSortedSingly is how many packs sortOrFreeSpace sorts one at a time, at most. Each
	// such pack costs a request for every keyspace in it.
	maxPacksSortedSingly = 64
	// maxUndelivered is how many packs a batch may skip because they cannot be downloaded. With
	// more failures, the bucket is assumed to be down.
	maxUndelivered = 8
	// PutsAtOnce is the number of uploads that a batch runs concurrently.
	PutsAtOnce = 4
)

// sorter moves the sections of packs into the folders of their keyspaces.
type sorter struct {
	*local.Node
	gone      *timeline.GoneNodes
	audits    *audits
	retention *retention
	rewrites  *rewrites
}

// SortPacks moves the sections of all packs into the folders of their keyspaces. A pack is deleted
// only when all its sections are in their folders. So a crash, or a second node that sorts too,
// leaves duplicate sections at worst.
func (s *sorter) SortPacks(ctx context.Context, t *local.Target) error {
	packs, err := s.listPacksToSort(ctx, t)
	for len(packs) > 0 && err == nil {
		now, _ := s.retention.readClocks(ctx, t) // The retention reports clocks that differ.
		free, _ := fileutil.FreeSpace(s.Dir)
		packs, err = s.newBatch(min(MaxSpoolBytes, free/8), now).Sort(ctx, t, s.Dir, packs)
	}
	if err != nil {
		return err
	}

	// Each batch added a part to the inventory. Merge those parts into one. A failure does little
	// harm: the inventory only takes longer to read, and the next audit replaces it.
	sealed, err := t.MergeInventory(ctx)
	if err == nil || errors.Is(err, contents.ErrInventoryUnusable) {
		s.audits.noteSeal(sealed)
	}
	if err != nil && ctx.Err() == nil {
		s.Log.Warn("the inventory of the backup cannot be merged", "error", err)
	}
	// If the sorted-up-to mark cannot be raised, readers merely list more deleted packs.
	s.rewrites.rewrite(ctx, t, local.WorkSortedUpTo, func(ctx context.Context, t *local.Target) error {
		return t.RaiseSortedUpTo(ctx, s.Host.View())
	})
	return nil
}

// sortOrFreeSpace is SortPacks for a bucket or a disk that may be full. Sorting needs space on
// both, and the retention needs none. So after a failure it runs the retention first, and then
// sorts the oldest packs one at a time, which needs the least space. That takes many more requests,
// so it is no remedy for throttling.
func (s *sorter) sortOrFreeSpace(ctx context.Context, t *local.Target) error {
	err := s.SortPacks(ctx, t)
	if err == nil || errors.Is(err, storage.ErrThrottled) || errors.Is(err, timeline.ErrGoneNodeWrites) {
		return err
	}
	var retentionErr error
	if s.retention.mayApplyRetention() {
		_, retentionErr = s.retention.Retain(ctx, t)
	}
	now, _ := s.retention.readClocks(ctx, t)
	packs, err := s.listPacksToSort(ctx, t)
	for i := 0; i < maxPacksSortedSingly && len(packs) > 0 && err == nil; i++ {
		// A batch with the limit 0 takes only one pack.
		packs, err = s.newBatch(0, now).Sort(ctx, t, s.Dir, packs)
	}
	if err == nil {
		err = s.SortPacks(ctx, t)
	}
	return cmp.Or(err, retentionErr)
}

func (s *sorter) newBatch(limit int64, now RetentionTime) *Batch {
	return &Batch{Limit: limit, now: now.Slowest, Log: s.Log.Warn, reportDamage: s.audits.ReportDamage}
}

// listPacksToSort returns all packs. It fails if a node uploaded one after it was given up.
func (s *sorter) listPacksToSort(ctx context.Context, t *local.Target) ([]bucket.Object, error) {
	packs, err := contents.ListPacks(ctx, contents.RetryingBucket{Bucket: t.Bucket}, t.TimelineID)
	if err != nil {
		return nil, err
	}
	return packs, s.gone.CheckPacksOfGone(ctx, t, packs)
}
