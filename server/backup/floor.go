package backup

import (
	"bytes"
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

// floorLag is how far the floor stays behind the coordinator's clock. Only a pack that is later
// than that, or whose node's clock is further behind, has to be uploaded twice.
const floorLag = time.Minute

// The floor says from where on the packs must be listed (DESIGN.md#markers-and-the-floor). Busy
// nodes upload and delete 52,000 packs a day. A bucket with versioning passes a delete marker for
// each before it comes to the packs that exist, and a replica of the bucket may even keep them all.
//
// The key of a pack begins with a time from its node's clock. The invariant is that every pack
// which counts as shipped is sorted, or has a time from Sorted on. No clock is trusted for that:
//  1. The coordinator stores the time that it aims at as Announced.
//  2. It then lists the packs, and raises Sorted to Announced, or to the oldest pack that is left.
//  3. A node reads Announced after each upload. If the pack has an earlier time, the listing may
//     have missed it, so the node uploads it again under a later key.
//
// Sorting and purging ignore the floor, and so also remove the packs that have strayed below it.

func (t *target) putFloor(ctx context.Context, f records.Floor) error {
	return putNamed(ctx, t.bucket, records.FloorKey(t.lifeID), f.Encode(t.lifeID))
}

// fetchFloor returns up to limit bytes of the floor's object, and none if that is missing or
// archived.
func fetchFloor(ctx context.Context, b bucket.Bucket, life wire.ClusterID, limit int64) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, stallTimeout)
	defer cancel()
	// A download with retries would need to know the size.
	body, err := withoutRetries(b).Get(ctx, records.FloorKey(life), 0, limit)
	if errors.Is(err, bucket.ErrMissing) || errors.Is(err, storage.ErrArchived) {
		return nil, nil
	} else if err != nil {
		return nil, fmt.Errorf("read %s: %w", records.FloorKey(life), err)
	}
	defer body.Close()
	return io.ReadAll(body)
}

// readFloor returns the floor of a life. It is zero after any failure, which only costs time.
func readFloor(ctx context.Context, b bucket.Bucket, life wire.ClusterID) records.Floor {
	content, err := fetchFloor(ctx, b, life, records.MaxIndexBytes)
	if err != nil {
		return records.Floor{}
	}
	return records.DecodeFloor(content, life)
}

// readAnnounced returns the floor's Announced. It is 0 if the floor is missing or damaged, since
// readers then ignore it too.
func (t *target) readAnnounced(ctx context.Context) (int64, error) {
	head, err := fetchFloor(ctx, t.bucket, t.lifeID, records.FloorHeadBytes)
	if err != nil {
		return 0, fmt.Errorf("%w; if only that object fails, delete it, and the next sorting stores another", err)
	}
	return records.DecodeAnnounced(head), nil
}

// putPack stores a pack of the node self where readers find it, at or above the floor.
func (t *target) putPack(ctx context.Context, self wire.NodeID, content []byte) error {
	for {
		createdAt := max(time.Now().UnixMilli(), t.announced)
		err := t.bucket.Put(ctx, records.PackKey(t.lifeID, self, time.UnixMilli(createdAt)), bytes.NewReader(content))
		if err != nil {
			return err
		}
		t.announced, err = t.readAnnounced(ctx)
		if err != nil || createdAt >= t.announced {
			return err
		}
	}
}

// raiseFloor stores the floor anew, after the packs were sorted. The floor falls if it was stored
// by a clock that was ahead. view is the present catalog.
func (t *target) raiseFloor(ctx context.Context, view *catalog.View) error {
	f := readFloor(ctx, t.bucket, t.lifeID)
	f.Announced = time.Now().Add(-floorLag).UnixMilli()
	f.Sorted = min(f.Sorted, f.Announced)
	if err := t.putFloor(ctx, f); err != nil {
		return err
	}

	left, err := listPacksFrom(ctx, t.bucket, t.lifeID, f.Sorted)
	if err != nil {
		return err
	}
	f.Sorted = f.Announced
	for _, o := range left {
		createdAt, _ := records.PackTime(o.Key)
		f.Sorted = min(f.Sorted, createdAt)
	}

	// A pack is deleted only after the inventory has its objects, so read that after the listing.
	v, err := readerOf(t.bucket, t.lifeID).readInventory(ctx)
	if err != nil {
		return err
	}
	f.Ends = v.sortedEnds(view, t.keep())

	// If a second coordinator has announced another time, the nodes may have gone by that one.
	if announced, err := t.readAnnounced(ctx); err != nil || announced != f.Announced {
		return err
	}
	return t.putFloor(ctx, f)
}

// sortedEnds returns the end of each keyspace that has data in the inventory.
func (v *inventory) sortedEnds(view *catalog.View, keep time.Duration) (ends []records.SortedEnd) {
	for id, entries := range v.entries {
		hasData := slices.ContainsFunc(entries, func(e records.InventoryEntry) bool {
			return e.Kind != records.KindEnded
		})
		if id.Name == "" || !hasData {
			continue
		}
		end := records.SortedEnd{ID: id, To: v.end(id)}
		if isDeleted(view, id.Group) {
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

// listUnsortedPacks returns the packs from the floor on, and notes that floor in r. It returns all
// packs once r.ignoresFloor is set.
func (r *Reader) listUnsortedPacks(ctx context.Context) ([]bucket.Object, error) {
	r.floor = records.Floor{}
	if !r.ignoresFloor {
		r.floor = readFloor(ctx, r.bucket, r.lifeID)
	}
	return listPacksFrom(ctx, r.bucket, r.lifeID, r.floor.Sorted)
}

// floorCheck holds the histories that a reader finds against the Ends of the floor from which it
// has listed the packs. If one falls short, it supplies the pieces of the packs below the floor.
type floorCheck struct {
	reader *Reader
	// name is the keyspace that is read, or empty for all.
	name   string
	sorted int64
	// unseen has the ends of the histories that have not been checked yet.
	unseen map[records.HistoryID]wire.Index
	// below has the pieces in the packs below the floor. It is nil until they are needed.
	below map[records.HistoryID][]piece
}

// newFloorCheck returns the check for the packs that r has just listed.
func (r *Reader) newFloorCheck(name string) *floorCheck {
	c := &floorCheck{reader: r, name: name, sorted: r.floor.Sorted, unseen: map[records.HistoryID]wire.Index{}}
	for _, end := range r.floor.Ends {
		mayHaveExpired := end.Until != 0 && end.Until <= time.Now().UnixMilli()
		if !mayHaveExpired && (name == "" || end.ID.Name == name) {
			// A pack that was lost before its sorting may have been put back. Only a watermark has
			// its end.
			c.unseen[end.ID] = max(end.To, r.recordedEnds[end.ID.Group].To)
		}
	}
	return c
}

// complete adds the pieces below the floor to the history id, if it does not lead to its end.
func (c *floorCheck) complete(ctx context.Context, id records.HistoryID, history *keyspaceHistory) error {
	end, expected := c.unseen[id]
	delete(c.unseen, id)
	if !expected {
		return nil
	}
	if newest, found := history.newestChain(); found && newest.end.To >= end {
		return nil
	}

	if c.below == nil {
		c.reader.ignoresFloor = true
		packs, err := c.reader.readPacks(ctx)
		if err != nil {
			return err
		}
		isAbove := func(o bucket.Object) bool {
			createdAt, _ := records.PackTime(o.Key)
			return createdAt >= c.sorted
		}
		c.below = c.reader.piecesIn(slices.DeleteFunc(packs, isAbove), c.name)
	}
	history.pieces = append(history.pieces, c.below[id]...)
	return nil
}

// mayLackPacksBelowFloor reports whether the account has no data of a keyspace that an audit has
// seen. If its first pack was lost before the sorting and then put back, the floor has no end for
// it, and only the catalog tells its name.
func (a *account) mayLackPacksBelowFloor() bool {
	if a.floor.Sorted == 0 || a.newest.View == nil {
		return false
	}
	known := a.byID()
	for g := range a.newest.Live() {
		history := known[records.HistoryID{Name: g.Name, Group: g.ID}]
		_, wasShipped := a.marks[g.ID]
		if wasShipped && isPermanentKeyspace(g) && a.selects(g.Name) && (history == nil || !history.hasData()) {
			return true
		}
	}
	return false
}

// dropFloorWith deletes the floor if it names one of the groups ids, which are purged. Storing it
// without them could undo what a coordinator has just announced. The next sorting stores another.
func (r *Reader) dropFloorWith(ctx context.Context, ids []wire.GroupID) error {
	isPurged := func(end records.SortedEnd) bool { return slices.Contains(ids, end.ID.Group) }
	if !slices.ContainsFunc(readFloor(ctx, r.bucket, r.lifeID).Ends, isPurged) {
		return nil
	}
	return r.bucket.Delete(ctx, []string{records.FloorKey(r.lifeID)})
}
