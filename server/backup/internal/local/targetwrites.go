package local

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"time"

	"flotilla/catalog"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

// PutPiece stores the object that e describes in the folder of its group. fill writes the content.
// putPiece first stores an intent, except for records.KindBegan, which the inventory does not list.
func (t *Target) PutPiece(ctx context.Context, e records.Extent, fill func(*records.ObjectWriter) error) error {
	if e.Kind != records.KindBegan {
		err := t.Bucket.Put(ctx, e.IntentKey(t.TimelineID), strings.NewReader(contents.FormatTime(time.Now().UnixMilli())))
		if err != nil {
			return err
		}
	}
	return contents.PutObject(ctx, t.Bucket, e.Key(t.TimelineID), t.Writer(), fill)
}

// MergeInventory replaces all parts by a single one, so that readers have few objects to fetch. The
// new part also lists the objects that intents have announced, and those intents are then deleted.
// It reports whether the inventory is complete.
func (t *Target) MergeInventory(ctx context.Context) (complete bool, _ error) {
	r := t.Reader()
	intents, err := contents.ListIntents(ctx, r.Bucket, r.TimelineID, "")
	if err != nil {
		return false, err
	}
	v, err := r.ReadInventory(ctx)
	if err != nil {
		return false, err
	}
	uploaded, err := r.FindUploaded(ctx, intents)
	if err != nil {
		return false, err
	}

	v = v.With(uploaded)
	if !v.IsMerged() || len(uploaded) > 0 {
		if err := v.Store(ctx, t.Bucket, t.TimelineID); err != nil {
			return false, err
		}
	}
	return v.Complete, v.DeleteFulfilled(ctx, t.Bucket, t.TimelineID, intents)
}

// SortedUpToLag is how far the floor stays behind the coordinator's clock. Only a pack that is
// later than that, or whose node's clock is further behind, has to be uploaded twice.
const SortedUpToLag = time.Minute

func (t *Target) PutSortedUpTo(ctx context.Context, f records.SortedUpTo) error {
	return contents.PutNamed(ctx, t.Bucket, records.SortedUpToKey(t.TimelineID), f.Encode(t.TimelineID))
}

// readAnnounced returns the floor's Announced. It is 0 if the floor is missing or damaged, since
// readers then ignore it too.
func (t *Target) readAnnounced(ctx context.Context) (int64, error) {
	head, err := contents.FetchSortedUpTo(ctx, t.Bucket, t.TimelineID, records.SortedUpToHeadBytes)
	if err != nil {
		return 0, fmt.Errorf("%w; if only that object fails, delete it, and the next sorting stores another", err)
	}
	return records.DecodeAnnounced(head), nil
}

// PutPack stores a pack of the node self where readers find it, at or above the floor.
func (t *Target) PutPack(ctx context.Context, self wire.NodeID, content []byte) error {
	for {
		createdAt := max(time.Now().UnixMilli(), t.announced)
		err := t.Bucket.Put(ctx, records.PackKey(t.TimelineID, self, time.UnixMilli(createdAt)), bytes.NewReader(content))
		if err != nil {
			return err
		}
		t.announced, err = t.readAnnounced(ctx)
		if err != nil || createdAt >= t.announced {
			return err
		}
	}
}

// RaiseSortedUpTo stores the floor anew, after the packs were sorted. The floor falls if it was
// stored by a clock that was ahead. view is the present catalog.
func (t *Target) RaiseSortedUpTo(ctx context.Context, view *catalog.View) error {
	f := contents.ReadSortedUpTo(ctx, t.Bucket, t.TimelineID)
	f.Announced = time.Now().Add(-SortedUpToLag).UnixMilli()
	f.Sorted = min(f.Sorted, f.Announced)
	if err := t.PutSortedUpTo(ctx, f); err != nil {
		return err
	}

	left, err := contents.ListPacksFrom(ctx, t.Bucket, t.TimelineID, f.Sorted)
	if err != nil {
		return err
	}
	f.Sorted = f.Announced
	for _, o := range left {
		createdAt, _ := records.PackTime(o.Key)
		f.Sorted = min(f.Sorted, createdAt)
	}

	// A pack is deleted only after the inventory has its objects, so read that after the listing.
	v, err := t.Reader().ReadInventory(ctx)
	if err != nil {
		return err
	}
	f.Ends = v.SortedEnds(view, t.Keep())

	// If a second coordinator has announced another time, the nodes may have gone by that one.
	if announced, err := t.readAnnounced(ctx); err != nil || announced != f.Announced {
		return err
	}
	return t.PutSortedUpTo(ctx, f)
}
