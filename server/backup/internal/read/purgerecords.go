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

// Three records say what the backup should contain. A purge removes its groups from each, or else
// readers would report the purged data as lost:
//   - The inventory lists the objects that the newest state of each group needs.
//   - The watermarks say how far each keyspace was once uploaded.
//   - The sorted-up-to mark says up to when the packs are sorted, and where keyspaces ended then.

// dropRecords removes the purged groups from the inventory and the watermarks.
func (x *Purger) dropRecords(ctx context.Context) error {
	return errors.Join(x.dropFromInventory(ctx), x.dropFromWatermarks(ctx))
}

// dropFromInventory removes the purged groups from the inventory. That cannot be left to the next
// audit, because only the current timeline is audited.
func (x *Purger) dropFromInventory(ctx context.Context) error {
	v, err := x.reader.ReadInventory(ctx)
	// Rewrite even an unusable inventory. Readers still consult its readable parts, which would
	// show the purged keyspaces as lost.
	if err != nil && !errors.Is(err, contents.ErrInventoryUnusable) {
		return err
	}

	rest := v.TrimmedCopy() // The reader caches v, so it must not change.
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

// dropSortedUpToMark deletes the sorted-up-to mark if it names one of the purged groups. Without a
// mark, readers merely list all packs until the next sorting stores a new one.
//
// It does not rewrite the mark. The coordinator also uses that object to announce a time to the
// uploading nodes (see contents/sortedupto.go), and a rewrite could put an older time back.
func (x *Purger) dropSortedUpToMark(ctx context.Context) error {
	b, timeline := x.reader.Bucket, x.reader.TimelineID
	mark := contents.ReadSortedUpTo(ctx, b, timeline)
	isPurged := func(end records.SortedEnd) bool { return slices.Contains(x.groups, end.ID.Group) }
	if !slices.ContainsFunc(mark.Ends, isPurged) {
		return nil
	}
	return b.Delete(ctx, []string{records.SortedUpToKey(timeline)})
}
