package backup

import (
	"context"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"flotilla/internal/replica/guard"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
)

// An intent announces an object that goes into the folder of a keyspace without having been in a
// pack: a large base, a final flush, or the marker of a deletion. It is stored before that object,
// so no crash can hide the object from a reader of the inventory. Its key has the object's key:
//
//	LIFE/intents/NAME.GROUP.KIND-FROM-TO-REVISION-FIRST-LAST

// intentLifetime is how long an intent whose object has not come is kept. No upload takes as long.
const intentLifetime = 7 * 24 * time.Hour

func intentsFolder(life wire.ClusterID) string { return life.String() + "/intents/" }

func (e extent) intentKey(life wire.ClusterID) string {
	below := strings.TrimPrefix(e.key(life), keyspacesFolder(life, ""))
	return intentsFolder(life) + strings.ReplaceAll(below, "/", ".")
}

// putPiece stores the object e in the folder of its group, after an intent if the inventory
// needs one.
func (t *target) putPiece(ctx context.Context, e extent, fill func(*objectWriter) error) error {
	if e.Name != "" && e.Kind != kindBegan {
		err := t.bucket.Put(ctx, e.intentKey(t.cluster), strings.NewReader(formatTime(time.Now().UnixMilli())))
		if err != nil {
			return err
		}
	}
	return putObject(ctx, t.bucket, e.key(t.cluster), t.writer(), fill)
}

// listIntents returns the objects that are announced for a name, or for all.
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

// findUploaded returns the announced objects that exist. It lists each by its own key. But an
// upload that keeps failing leaves many intents, so for several of one group it lists that
// group's folder.
func (r *Reader) findUploaded(ctx context.Context, intents []extent) ([]piece, error) {
	byFolder := map[string][]string{}
	for _, e := range intents {
		key := e.key(r.cluster)
		byFolder[path.Dir(key)+"/"] = append(byFolder[path.Dir(key)+"/"], key)
	}
	var prefixes []string
	for folder, keys := range byFolder {
		if len(keys) > fewNames {
			keys = []string{folder}
		}
		prefixes = append(prefixes, keys...)
	}

	found := make([][]piece, len(prefixes))
	listing, failing := errgroup.WithContext(ctx)
	listing.SetLimit(fetchesAtOnce)
	for i, prefix := range prefixes {
		listing.Go(func() error {
			return guard.Catch(func() error {
				return eachHistory(failing, r.bucket, r.cluster, prefix, func(history *keyspaceHistory) error {
					found[i] = history.pieces
					return nil
				})
			})
		})
	}
	err := listing.Wait()
	return slices.Concat(found...), err
}

// deleteFulfilled deletes the intents that add nothing to v, which must be stored: it has their
// object or a later base, or their upload was given up long ago.
func (v *inventory) deleteFulfilled(ctx context.Context, t *target, intents []extent) error {
	var keys []string
	for _, e := range intents {
		covers := func(x inventoryEntry) bool {
			same := x.Kind == e.Kind && x.From == e.From && x.To == e.To && x.Last == e.Last
			return same || x.Kind == kindBase && e.Kind != kindEnded && x.To > e.To
		}
		givenUp := time.Since(timeAt(e.Last)) > intentLifetime
		if givenUp || slices.ContainsFunc(v.entries[historyID{e.Name, e.Group}], covers) {
			keys = append(keys, e.intentKey(t.cluster))
		}
	}
	if len(keys) == 0 {
		return nil
	}
	return t.bucket.Delete(ctx, keys)
}
