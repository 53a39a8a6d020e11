package backup

import (
	"context"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
)

// The inventory is a stored list of the objects that the newest states of the keyspaces need. It
// saves a restore from listing every keyspace's folder in the bucket. Most data is uploaded in
// packs, which are objects shared by many keyspaces, and enters the inventory when it is moved from
// there to the folders.
//
// Some objects are uploaded directly to a keyspace's folder instead: a large base (a full copy of
// the keyspace), a final flush of its changes, and the marker of its deletion. A crash could leave
// such an object out of the inventory. So an intent is stored first, which is a small object that
// announces the upload. Whoever reads the inventory also lists the intents, and looks for their
// objects. An intent is deleted once the inventory covers its object.
//
// An extent describes an object: its keyspace, group and kind, the log indexes From and To, its
// revision, and the times First and Last. The key of an intent spells out the extent, as the
// object's own key does, but with dots for the slashes. LIFE is the id of the cluster's history:
//
//	LIFE/intents/NAME.GROUP.KIND-FROM-TO-REVISION-FIRST-LAST

// intentLifetime is how long an intent is kept if its object does not appear. No upload takes
// that long.
const intentLifetime = 7 * 24 * time.Hour

func intentsFolder(life wire.ClusterID) string { return life.String() + "/intents/" }

func (e extent) intentKey(life wire.ClusterID) string {
	below := strings.TrimPrefix(e.key(life), keyspacesFolder(life, ""))
	return intentsFolder(life) + strings.ReplaceAll(below, "/", ".")
}

// putPiece stores the object that e describes in the folder of its group. fill writes the content.
// putPiece first stores an intent, except for objects that the inventory does not list: those of
// groups that are not keyspaces, and so have no name, and those of kindBegan, which have no
// content.
func (t *target) putPiece(ctx context.Context, e extent, fill func(*objectWriter) error) error {
	if e.Name != "" && e.Kind != kindBegan {
		err := t.bucket.Put(ctx, e.intentKey(t.lifeID), strings.NewReader(formatTime(time.Now().UnixMilli())))
		if err != nil {
			return err
		}
	}
	return putObject(ctx, t.bucket, e.key(t.lifeID), t.writer(), fill)
}

// listIntents returns the objects that are announced for the keyspace name, or for all keyspaces if
// name is empty.
func listIntents(ctx context.Context, b bucket.Bucket, life wire.ClusterID, name string) (intents []extent, _ error) {
	for o, err := range b.List(ctx, intentsFolder(life)) {
		if err != nil {
			return nil, fmt.Errorf("list the intents: %w", err)
		}
		e, ours := parseKey(life, keyspacesFolder(life, "")+strings.ReplaceAll(path.Base(o.Key), ".", "/"))
		if ours && (name == "" || e.Name == name) {
			intents = append(intents, e)
		}
	}
	return intents, nil
}

// findUploaded returns the announced objects that exist. It normally looks for each with a listing
// whose prefix is the object's key. But an upload that keeps failing leaves many intents. So if a
// group has more than fewNames of them, findUploaded lists that group's folder instead.
func (r *Reader) findUploaded(ctx context.Context, intents []extent) ([]piece, error) {
	byFolder := map[string][]string{}
	for _, e := range intents {
		key := e.key(r.lifeID)
		byFolder[path.Dir(key)+"/"] = append(byFolder[path.Dir(key)+"/"], key)
	}
	var prefixes []string
	for folder, keys := range byFolder {
		if len(keys) > fewNames {
			keys = []string{folder}
		}
		prefixes = append(prefixes, keys...)
	}
	return r.listPieces(ctx, prefixes)
}

// deleteFulfilled deletes the intents that are not needed any more, given that the inventory v has
// been stored. An intent is not needed in three cases:
//   - v lists its object.
//   - v lists a later base of its group, and the intent is not for a marker of deletion
//     (kindEnded).
//   - It is older than intentLifetime, so its upload was given up.
func (v *inventory) deleteFulfilled(ctx context.Context, t *target, intents []extent) error {
	var keys []string
	for _, e := range intents {
		covers := func(x inventoryEntry) bool {
			same := x.Kind == e.Kind && x.From == e.From && x.To == e.To && x.Last == e.Last
			return same || (x.Kind == kindBase && e.Kind != kindEnded && x.To > e.To)
		}
		givenUp := time.Since(timeAt(e.Last)) > intentLifetime
		if givenUp || slices.ContainsFunc(v.entries[historyID{e.Name, e.Group}], covers) {
			keys = append(keys, e.intentKey(t.lifeID))
		}
	}
	if len(keys) == 0 {
		return nil
	}
	return t.bucket.Delete(ctx, keys)
}
