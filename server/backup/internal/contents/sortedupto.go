package contents

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/storage"
)

// The sorted-up-to mark says from where on the packs must be listed
// (DESIGN.md#markers). Busy nodes upload and delete 52,000 packs a day. A bucket with
// versioning passes a delete marker for each before it comes to the packs that exist, and a replica
// of the bucket may even keep them all.
//
// The key of a pack begins with a time from its node's clock. The invariant is that every pack
// which counts as uploaded is sorted, or has a time from Sorted on. No clock is trusted for that:
//  1. The coordinator stores the time that it aims at as Announced.
//  2. It then lists the packs, and raises Sorted to Announced, or to the oldest pack that is left.
//  3. A node reads Announced after each upload. If the pack has an earlier time, the listing may
//     have missed it, so the node uploads it again under a later key.
//
// Sorting and purging ignore the mark, and so also remove the packs that strayed below it.

// FetchSortedUpTo returns up to limit bytes of the mark's object, and none if that is missing or
// archived.
func FetchSortedUpTo(ctx context.Context, b bucket.Bucket, timeline wire.ClusterID, limit int64) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, StallTimeout)
	defer cancel()
	// A download with retries would need to know the size.
	body, err := WithoutRetries(b).Get(ctx, records.SortedUpToKey(timeline), 0, limit)
	if errors.Is(err, bucket.ErrMissing) || errors.Is(err, storage.ErrArchived) {
		return nil, nil
	} else if err != nil {
		return nil, fmt.Errorf("read %s: %w", records.SortedUpToKey(timeline), err)
	}
	defer body.Close()
	return io.ReadAll(body)
}

// ReadSortedUpTo returns the mark of a timeline. It is zero after any failure, which only costs
// time.
func ReadSortedUpTo(ctx context.Context, b bucket.Bucket, timeline wire.ClusterID) records.SortedUpTo {
	content, err := FetchSortedUpTo(ctx, b, timeline, records.MaxIndexBytes)
	if err != nil {
		return records.SortedUpTo{}
	}
	return records.DecodeSortedUpTo(content, timeline)
}

// SortedEnds returns the end of each keyspace that contains data in the inventory.
func (v *Inventory) SortedEnds(view *catalog.View, keep time.Duration) (ends []records.SortedEnd) {
	for id, entries := range v.Entries {
		hasData := slices.ContainsFunc(entries, func(e records.InventoryEntry) bool {
			return e.Kind != records.KindEnded
		})
		if id.Name == "" || !hasData {
			continue
		}
		end := records.SortedEnd{ID: id, To: v.End(id)}
		if IsDeleted(view, id.Group) {
			// The retention counts from the marker of the deletion, which may be yet to come.
			endedAt := time.Now().UnixMilli()
			isMarker := func(e records.InventoryEntry) bool { return e.Kind == records.KindEnded }
			if i := slices.IndexFunc(entries, isMarker); i >= 0 {
				endedAt = entries[i].Last
			}
			end.Until = endedAt + keep.Milliseconds()
		}
		ends = append(ends, end)
	}
	return ends
}

// ListUnsortedPacks returns the packs from the mark on, and notes that mark in r. It returns all
// packs once r.IgnoresSortedUpTo is set.
func (r *Reader) ListUnsortedPacks(ctx context.Context) ([]bucket.Object, error) {
	r.SortedUpTo = records.SortedUpTo{}
	if !r.IgnoresSortedUpTo {
		r.SortedUpTo = ReadSortedUpTo(ctx, r.Bucket, r.TimelineID)
	}
	return ListPacksFrom(ctx, r.Bucket, r.TimelineID, r.SortedUpTo.Sorted)
}

// sortedUpToCheck compares the histories that a reader finds with the Ends of the mark from which
// it listed the packs. If one falls short, it supplies the pieces of the packs below the mark.
type sortedUpToCheck struct {
	reader *Reader
	// name is the keyspace that is read, or empty for all.
	name   string
	sorted int64
	// unseen holds the ends of the histories that have not been checked yet.
	unseen map[records.HistoryID]wire.Index
	// below holds the pieces in the packs below the mark. It is nil until they are needed.
	below map[records.HistoryID][]Piece
}

// newSortedUpToCheck returns the check for the packs that r just listed.
func (r *Reader) newSortedUpToCheck(name string) *sortedUpToCheck {
	c := &sortedUpToCheck{
		reader: r,
		name:   name,
		sorted: r.SortedUpTo.Sorted,
		unseen: map[records.HistoryID]wire.Index{},
	}
	for _, end := range r.SortedUpTo.Ends {
		mayHaveExpired := end.Until != 0 && end.Until <= time.Now().UnixMilli()
		if !mayHaveExpired && (name == "" || end.ID.Name == name) {
			// A pack that was lost before its sorting may have been put back. Only a watermark
			// records its end.
			c.unseen[end.ID] = max(end.To, r.recordedEnds[end.ID.Group].To)
		}
	}
	return c
}

// complete adds the pieces below the mark to the history id, if it does not lead to its end.
func (c *sortedUpToCheck) complete(ctx context.Context, id records.HistoryID, history *History) error {
	end, expected := c.unseen[id]
	delete(c.unseen, id)
	if !expected {
		return nil
	}
	if newest, found := history.NewestChain(); found && newest.End.To >= end {
		return nil
	}

	if c.below == nil {
		c.reader.IgnoresSortedUpTo = true
		packs, err := c.reader.ReadPacks(ctx)
		if err != nil {
			return err
		}
		isAbove := func(o bucket.Object) bool {
			createdAt, _ := records.PackTime(o.Key)
			return createdAt >= c.sorted
		}
		c.below = c.reader.piecesIn(slices.DeleteFunc(packs, isAbove), c.name)
	}
	history.Pieces = append(history.Pieces, c.below[id]...)
	return nil
}

// mayMissSortedPacks reports whether the account contains no data of a keyspace that an audit saw.
// If its first pack was lost before the sorting and then put back, the mark records no end for it,
// and only the catalog tells its name.
func (a *Account) mayMissSortedPacks() bool {
	if a.Reader.SortedUpTo.Sorted == 0 || a.Newest.View == nil {
		return false
	}
	known := a.ByID()
	for g := range a.Newest.Live() {
		history := known[records.HistoryID{Name: g.Name, Group: g.ID}]
		_, wasShipped := a.Marks[g.ID]
		if wasShipped && IsPermanentKeyspace(g) && a.Selects(g.Name) && (history == nil || !history.HasData()) {
			return true
		}
	}
	return false
}
