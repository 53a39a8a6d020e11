package local

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"flotilla/catalog"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

// PutPiece stores the object that e describes in the folder of its group. fill writes the content.
// It first stores an intent, so that readers of the inventory find the object. A piece of
// records.KindBegan needs none, because the inventory does not list it.
func (t *Target) PutPiece(ctx context.Context, e records.Extent, fill func(*records.ObjectWriter) error) error {
	if e.Kind != records.KindBegan {
		err := t.Bucket.Put(ctx, e.IntentKey(t.TimelineID), MarkerContent())
		if err != nil {
			return err
		}
	}
	return contents.PutObject(ctx, t.Bucket, e.Key(t.TimelineID), t.Writer(), fill)
}

// MergeInventory replaces all parts of the inventory by a single one, so that readers fetch few
// objects. The new part also lists the objects that intents announced, and those intents are then
// deleted. It reports whether the inventory is complete.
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

// SortedUpToLag is how far the sorted-up-to mark stays behind the coordinator's clock. A pack must
// be uploaded twice only if its upload takes longer than that, or its node's clock is further
// behind.
const SortedUpToLag = time.Minute

// PutSortedUpTo stores f as the timeline's sorted-up-to mark.
func (t *Target) PutSortedUpTo(ctx context.Context, f records.SortedUpTo) error {
	return contents.PutNamed(ctx, t.Bucket, records.SortedUpToKey(t.TimelineID), f.Encode(t.TimelineID))
}

// readAnnounced returns records.SortedUpTo.Announced. It is 0 if the mark is missing or damaged,
// since readers then ignore it too.
func (t *Target) readAnnounced(ctx context.Context) (int64, error) {
	head, err := contents.FetchSortedUpTo(ctx, t.Bucket, t.TimelineID, records.SortedUpToHeadBytes)
	if err != nil {
		return 0, fmt.Errorf("%w; if only that object fails, delete it, and the next sorting stores another", err)
	}
	return records.DecodeAnnounced(head), nil
}

// PutPack stores a pack of the node self. Readers skip the packs below the sorted-up-to mark, so if
// the mark passed the pack's time meanwhile, PutPack stores the pack again under a later time.
func (t *Target) PutPack(ctx context.Context, self wire.NodeID, content []byte) error {
	for {
		createdAt := max(time.Now().UnixMilli(), t.announced)
		key := records.PackKey(t.TimelineID, self, time.UnixMilli(createdAt))
		err := t.Bucket.Put(ctx, key, bytes.NewReader(content))
		if err != nil {
			return err
		}
		t.announced, err = t.readAnnounced(ctx)
		if err != nil || createdAt >= t.announced {
			return err
		}
	}
}

// RaiseSortedUpTo stores a new sorted-up-to mark, after the packs were sorted. The mark falls if a
// clock that was ahead set it. view is the present catalog.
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

	// A pack is deleted only after the inventory lists its objects, so read the inventory after the
	// listing.
	v, err := t.Reader().ReadInventory(ctx)
	if err != nil {
		return err
	}
	f.Ends = v.SortedEnds(view, t.Keep())

	// If a second coordinator announced another time, the nodes may have followed that one.
	if announced, err := t.readAnnounced(ctx); err != nil || announced != f.Announced {
		return err
	}
	return t.PutSortedUpTo(ctx, f)
}

// MarkerContent returns the content for an object whose key says everything: the present time.
func MarkerContent() io.Reader {
	return strings.NewReader(contents.FormatTime(time.Now().UnixMilli()))
}
