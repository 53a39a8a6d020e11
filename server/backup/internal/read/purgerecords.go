package read

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

// dropRecords removes the purged groups from the records of what the backup should hold.
func (x *Purger) dropRecords(ctx context.Context) error {
	return errors.Join(x.dropFromInventory(ctx), x.dropFromWatermarks(ctx))
}

// dropFromInventory removes the purged groups from the inventory. That cannot be left to the next
// audit, because only the current timeline is audited.
func (x *Purger) dropFromInventory(ctx context.Context) error {
	v, err := x.reader.ReadInventory(ctx)
	// The readable parts of an unusable inventory would show the purged keyspaces as lost.
	if err != nil && !errors.Is(err, contents.ErrInventoryUnusable) {
		return err
	}

	rest := v.With(nil)
	maps.DeleteFunc(rest.Entries, func(id records.HistoryID, _ []records.InventoryEntry) bool {
		return slices.Contains(x.groups, id.Group)
	})
	if len(rest.Entries) == len(v.Entries) {
		return nil
	}

	key, err := rest.Put(ctx, x.reader.Bucket, x.reader.TimelineID)
	if err == nil {
		// Keep the old parts if the nodes could not read the new one, because of its owner in the
		// file system.
		err = x.checkOwner(key)
	}
	if err != nil {
		return fmt.Errorf("store the inventory: %w", err)
	}
	return rest.DeleteReplaced(ctx, x.reader.Bucket)
}

// dropFromWatermarks removes the watermarks of the purged groups. A recovery whose survivors missed
// the deletion would otherwise wait for objects that seem lost.
//
// Each object is replaced by one with the same time in its name, because that time says how long
// the timeline was written to.
func (x *Purger) dropFromWatermarks(ctx context.Context) error {
	b, timeline := x.reader.Bucket, x.reader.TimelineID
	return contents.EachWatermarkObject(ctx, b, timeline, func(key string, marks []records.Watermark) error {
		isPurged := func(mark records.Watermark) bool { return slices.Contains(x.groups, mark.Group) }
		if !slices.ContainsFunc(marks, isPurged) {
			return nil
		}
		// An object that has no watermark left stays too, for the sake of that time.
		replacement := records.WithNewSuffix(key)
		content := records.EncodeWatermarks(slices.DeleteFunc(marks, isPurged), timeline)
		err := b.Put(ctx, replacement, bytes.NewReader(content))
		if err == nil {
			err = x.checkOwner(replacement)
		}
		if err != nil {
			return errors.Join(fmt.Errorf("replace %s: %w", key, err), b.Delete(ctx, []string{replacement}))
		}
		return b.Delete(ctx, []string{key})
	})
}

// dropSortedUpToWith deletes the sorted-up-to mark if it names one of the purged groups. Storing it
// without them could undo what a coordinator just announced. The next sorting stores another.
func (x *Purger) dropSortedUpToWith(ctx context.Context) error {
	isPurged := func(end records.SortedEnd) bool { return slices.Contains(x.groups, end.ID.Group) }
	if !slices.ContainsFunc(contents.ReadSortedUpTo(ctx, x.reader.Bucket, x.reader.TimelineID).Ends, isPurged) {
		return nil
	}
	return x.reader.Bucket.Delete(ctx, []string{records.SortedUpToKey(x.reader.TimelineID)})
}
