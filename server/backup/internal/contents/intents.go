package contents

import (
	"context"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/records"
)

// Most data is uploaded in packs, and enters the inventory (see inventory.go) when the packs are
// sorted.
//
// Some objects are uploaded directly to a keyspace's folder instead: a large base, and the marker
// of its deletion. So are all objects of the other groups. A crash could leave such an object out
// of the inventory. So an intent is stored first, which is a small object that announces the
// upload. Whoever reads the inventory also lists the intents, and looks for their objects. An
// intent is deleted once the inventory covers its object.

// intentLifetime is how long an intent is kept if its object does not appear. No upload takes
// that long.
const intentLifetime = 7 * 24 * time.Hour

// ListIntents returns the objects that are announced below folder, or all if folder is empty.
func ListIntents(
	ctx context.Context,
	b bucket.Bucket,
	timeline wire.ClusterID,
	folder string,
) (intents []records.Extent, _ error) {
	for o, err := range b.List(ctx, records.IntentsFolder(timeline)) {
		if err != nil {
			return nil, fmt.Errorf("list the intents: %w", err)
		}
		e, ours := records.ParseIntentKey(timeline, o.Key)
		if ours && strings.HasPrefix(e.Key(timeline), folder) {
			intents = append(intents, e)
		}
	}
	return intents, nil
}

// FindUploaded returns the announced objects that exist, but may leave out a snapshot that a later
// one made needless. The catalog is saved at each change, and so may have many intents.
func (r *Reader) FindUploaded(ctx context.Context, intents []records.Extent) ([]Piece, error) {
	var wanted []records.Extent
	snapshots := map[wire.GroupID][]records.Extent{}
	for _, e := range slices.SortedFunc(slices.Values(intents), CompareExtents) {
		if e.Kind == records.KindSnapshot {
			snapshots[e.Group] = append(snapshots[e.Group], e)
		} else {
			wanted = append(wanted, e)
		}
	}
	// The last upload may be under way, or may have ended with its node, so look for the last two.
	older := map[wire.GroupID][]records.Extent{}
	for id, all := range snapshots {
		cut := max(len(all)-2, 0)
		older[id] = all[:cut]
		wanted = append(wanted, all[cut:]...)
	}
	found, err := r.findAnnounced(ctx, wanted)
	if err != nil {
		return nil, err
	}

	for _, p := range found {
		if p.Kind == records.KindSnapshot {
			delete(older, p.Group)
		}
	}
	more, err := r.findAnnounced(ctx, slices.Concat(slices.Collect(maps.Values(older))...))
	return append(found, more...), err
}

// FewNames is the number of keys or names up to which each is listed by itself. For more, one
// listing of the folder that contains them is cheaper.
const FewNames = 4

// findAnnounced returns the announced objects that exist. It normally looks for each with a listing
// whose prefix is the object's key. But an upload that keeps failing leaves many intents. So if a
// group has more than FewNames of them, findAnnounced lists that group's folder instead.
func (r *Reader) findAnnounced(ctx context.Context, intents []records.Extent) ([]Piece, error) {
	byFolder := map[string][]string{}
	for _, e := range intents {
		key := e.Key(r.TimelineID)
		byFolder[path.Dir(key)+"/"] = append(byFolder[path.Dir(key)+"/"], key)
	}
	var prefixes []string
	for folder, keys := range byFolder {
		if len(keys) > FewNames {
			keys = []string{folder}
		}
		prefixes = append(prefixes, keys...)
	}
	return r.ListPieces(ctx, prefixes)
}

// DeleteFulfilled deletes the intents that are not needed any more, given that the inventory v is
// stored. An intent is not needed in three cases:
//   - v lists its object.
//   - v lists a later base or snapshot of its group, and the intent is not for a marker of
//     deletion (records.KindEnded).
//   - It is older than intentLifetime, so its upload was given up.
func (v *Inventory) DeleteFulfilled(
	ctx context.Context,
	b bucket.Bucket,
	timeline wire.ClusterID,
	intents []records.Extent,
) error {
	var keys []string
	for _, e := range intents {
		covers := func(x records.InventoryEntry) bool {
			same := x.Kind == e.Kind && x.From == e.From && x.To == e.To && x.Last == e.Last
			laterBase := x.Kind == records.KindBase && x.To > e.To
			laterSnapshot := x.Kind == records.KindSnapshot && (x.To > e.To || (x.To == e.To && x.Last > e.Last))
			return same || (e.Kind != records.KindEnded && (laterBase || laterSnapshot))
		}
		givenUp := time.Since(TimeAt(e.Last)) > intentLifetime
		if givenUp || slices.ContainsFunc(v.Entries[records.HistoryID{Name: e.Name, Group: e.Group}], covers) {
			keys = append(keys, e.IntentKey(timeline))
		}
	}
	if len(keys) == 0 {
		return nil
	}
	return b.Delete(ctx, keys)
}
