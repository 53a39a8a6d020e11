package backup

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
)

// The folders of the keyspaces grow with the backup's age, but the newest state of a keyspace needs
// only its last base and what follows. The inventory names those objects, so that a recovery need
// not list the folders (ADR 0053). It is the union of the objects in inventoryFolder, its parts.
//
// Whatever a keyspace's folder has of the newest state is also in a pack, in an intent, or in a
// part. These rules keep that true through crashes, and with several coordinators:
//  1. Sorting adds a part with what it has stored before it deletes the packs.
//  2. Any other upload to such a folder stores an intent first (see intents.go).
//  3. A part is deleted only by a writer that has stored all of it again. A merge has read the
//     part. An audit has listed the folders after it saw the part.
//  4. A reader looks at the packs and the intents first, and at the parts last.
//
// Version 0.5 follows none of these rules. So the inventory counts only if a part is complete,
// which says that it goes back to a listing that began after the upgrade was finalized.
//
// The inventory does not notice that an object is lost until the next audit. So a reader that meets
// any fault lists the folders after all.

// maxInventoryBytes bounds the content of a part. That is enough for six million objects.
const maxInventoryBytes = 256 << 20

// inventoryExtent is the extent of a part's only section.
var inventoryExtent = extent{Kind: kindInventory}

func inventoryFolder(life wire.ClusterID) string { return life.String() + "/inventory/" }

// scope says how much of each keyspace's history a reader needs.
type scope bool

const (
	// wholeHistory lists the folders. newestState takes the inventory if there is one, and may then
	// leave out all that precedes the last base of each group.
	wholeHistory scope = false
	newestState  scope = true
)

// historyID identifies the history of one group under one name.
type historyID struct {
	Name  string `max:"name"`
	Group wire.GroupID
}

// inventoryEntry is an object in the folder of a history.
type inventoryEntry struct {
	Kind                        kind
	From, To                    wire.Index
	Revision, First, Last, Size int64
}

// storedInventory is the content of a part.
type storedInventory struct {
	Complete  bool
	Histories []storedHistory
}

type storedHistory struct {
	ID      historyID
	Entries []inventoryEntry
}

// inventory is a part that is being built, or the union of some that were read.
type inventory struct {
	complete bool
	entries  map[historyID][]inventoryEntry
	// replaces are the parts that may be deleted once this inventory is stored.
	replaces []bucket.Object
}

func newInventory() *inventory { return &inventory{entries: map[historyID][]inventoryEntry{}} }

// mayCompleteInventory reports whether every node that can write to the bucket keeps the inventory.
func mayCompleteInventory(view *catalog.View) bool { return view.Level() >= level.Version06 }

// add records those of the pieces that are objects in the folder of a keyspace.
func (v *inventory) add(pieces ...piece) {
	changed := map[historyID]bool{}
	for _, p := range pieces {
		if p.packed == nil && p.Name != "" && p.Kind != kindBegan {
			id := historyID{p.Name, p.Group}
			entry := inventoryEntry{p.Kind, p.From, p.To, p.Revision, p.First, p.Last, p.object.Size}
			v.entries[id] = append(v.entries[id], entry)
			changed[id] = true
		}
	}

	for id := range changed {
		v.entries[id] = newestEntries(v.entries[id])
		if catalog.CheckKeyspaceName(id.Name) != nil { // Somebody else has made that folder.
			delete(v.entries, id)
		}
	}
}

// newestEntries drops the duplicates, and all that ends before the last base. Changes that end at
// that base stay, because they have the time of its last command.
func newestEntries(entries []inventoryEntry) []inventoryEntry {
	var lastBase wire.Index
	for _, e := range entries {
		if e.Kind == kindBase {
			lastBase = max(lastBase, e.To)
		}
	}
	entries = slices.DeleteFunc(entries, func(e inventoryEntry) bool { return e.To < lastBase && e.Kind != kindEnded })
	slices.SortFunc(entries, func(a, b inventoryEntry) int {
		return cmp.Or(
			cmp.Compare(a.Kind, b.Kind),
			cmp.Compare(a.To, b.To),
			cmp.Compare(a.From, b.From),
			cmp.Compare(a.Last, b.Last),
		)
	})
	return slices.Clone(slices.Compact(entries)) // The copy frees the space of the dropped ones.
}

// pieces returns what the inventory has of one history.
func (v *inventory) pieces(life wire.ClusterID, id historyID) []piece {
	pieces := make([]piece, len(v.entries[id]))
	for i, x := range v.entries[id] {
		e := extent{x.Kind, id.Group, id.Name, x.From, x.To, x.Revision, x.First, x.Last}
		pieces[i] = piece{extent: e, object: bucket.Object{Key: e.key(life), Size: x.Size}}
	}
	return pieces
}

// put stores the inventory as a new part, and returns its key. It deletes nothing.
func (v *inventory) put(ctx context.Context, b bucket.Bucket, life wire.ClusterID) (key string, _ error) {
	stored := storedInventory{Complete: v.complete}
	for id, entries := range v.entries {
		stored.Histories = append(stored.Histories, storedHistory{id, entries})
	}

	key = fmt.Sprintf("%s%013d-0-%s", inventoryFolder(life), time.Now().UnixMilli(), strings.ToLower(rand.Text()[:8]))
	unencrypted := objectWriter{index: index{Cluster: life}}
	return key, putObject(ctx, verifyingBucket{retryingBucket{b}}, key, unencrypted, func(w *objectWriter) error {
		return w.addSmall(inventoryExtent, parentHash{}, codec.Marshal(&stored))
	})
}

// store stores the inventory as a new part, and then deletes the parts that it replaces.
func (v *inventory) store(ctx context.Context, b bucket.Bucket, life wire.ClusterID) error {
	if _, err := v.put(ctx, b, life); err != nil {
		return fmt.Errorf("store the inventory: %w", err)
	}
	return v.deleteReplaced(ctx, b)
}

func (v *inventory) deleteReplaced(ctx context.Context, b bucket.Bucket) error {
	var keys []string
	for _, o := range v.replaces {
		keys = append(keys, o.Key)
	}
	if len(keys) == 0 {
		return nil
	}
	return b.Delete(ctx, keys)
}

func listInventory(ctx context.Context, b bucket.Bucket, life wire.ClusterID) (parts []bucket.Object, _ error) {
	for o, err := range b.List(ctx, inventoryFolder(life)) {
		if err != nil {
			return nil, fmt.Errorf("list the inventory: %w", err)
		}
		if _, ours := packTime(o.Key); ours {
			parts = append(parts, o)
		}
	}
	return parts, nil
}

// errInventoryUnusable says that a part is damaged, or that the parts keep changing.
var errInventoryUnusable = errors.New("the inventory cannot be used until the next audit")

// readInventory returns the union of the parts, which r keeps for the next call. It lists them
// twice, because a listing is not atomic: during a merge it may miss both an old part and the
// new one.
func (r *Reader) readInventory(ctx context.Context) (*inventory, error) {
	parts, err := listInventory(ctx, r.bucket, r.cluster)
	if err != nil {
		return nil, err
	} else if len(parts) == 0 {
		return newInventory(), nil
	}

	for range rereads {
		var readErr error
		if r.inventory == nil || !slices.Equal(r.inventory.replaces, parts) {
			r.inventory, readErr = r.readParts(ctx, parts)
		}
		again, err := listInventory(ctx, r.bucket, r.cluster)
		switch {
		case err != nil:
			return nil, err
		case !slices.Equal(again, parts) || isTransient(readErr):
			parts = again
		case readErr != nil:
			return nil, fmt.Errorf("%w: %v", errInventoryUnusable, readErr)
		default:
			return r.inventory, nil
		}
	}
	return nil, errInventoryUnusable
}

func (r *Reader) readParts(ctx context.Context, parts []bucket.Object) (*inventory, error) {
	v := newInventory()
	v.replaces = parts
	var pieces []piece
	for _, o := range parts {
		pieces = append(pieces, piece{extent: inventoryExtent, object: o})
	}

	err := r.readPieces(ctx, pieces, func(_ extent, content io.Reader) error {
		body, err := io.ReadAll(io.LimitReader(content, maxInventoryBytes))
		if err != nil {
			return err
		}
		var stored storedInventory
		if err := codec.Unmarshal(body, &stored); err != nil {
			return err
		}

		v.complete = v.complete || stored.Complete
		for _, h := range stored.Histories {
			unknown := func(e inventoryEntry) bool { return e.Kind < kindBase || e.Kind > kindEnded }
			if len(h.Entries) == 0 || slices.ContainsFunc(h.Entries, unknown) {
				return fmt.Errorf("it has no usable entries for %.64q", h.ID.Name)
			}
			// Check the name, because it becomes part of a path.
			if err := catalog.CheckKeyspaceName(h.ID.Name); err != nil {
				return err
			}
			if earlier := v.entries[h.ID]; earlier != nil {
				h.Entries = newestEntries(append(earlier, h.Entries...))
			}
			v.entries[h.ID] = h.Entries
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return v, nil
}

// eachSorted visits what the folders have of a name, or of all keyspaces. The histories of one name
// follow each other.
func (r *Reader) eachSorted(ctx context.Context, name string, need scope, visit func(*keyspaceHistory) error) error {
	if need == newestState {
		v, err := r.currentInventory(ctx, name)
		if err != nil && !errors.Is(err, errInventoryUnusable) {
			return err
		} else if err == nil && v.complete {
			r.tookInventory = true
			return v.each(r.cluster, name, visit)
		}
	}
	return eachHistory(ctx, r.bucket, r.cluster, keyspacesFolder(r.cluster, name), visit)
}

// currentInventory returns the inventory. If that is complete, it includes the objects that the
// intents have announced for a name, or for all.
func (r *Reader) currentInventory(ctx context.Context, name string) (*inventory, error) {
	intents, err := listIntents(ctx, r.bucket, r.cluster, name)
	if err != nil {
		return nil, err
	}
	v, err := r.readInventory(ctx)
	if err != nil || !v.complete {
		return v, err
	}
	uploaded, err := r.findUploaded(ctx, intents)
	return v.with(uploaded), err
}

// with returns a copy of the inventory that also has the pieces.
func (v *inventory) with(pieces []piece) *inventory {
	more := &inventory{v.complete, maps.Clone(v.entries), v.replaces}
	for _, p := range pieces {
		id := historyID{p.Name, p.Group}
		more.entries[id] = slices.Clone(more.entries[id])
	}
	more.add(pieces...)
	return more
}

func (v *inventory) each(life wire.ClusterID, name string, visit func(*keyspaceHistory) error) error {
	ids := slices.SortedFunc(maps.Keys(v.entries), func(a, b historyID) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Group, b.Group))
	})
	for _, id := range ids {
		if name != "" && id.Name != name {
			continue
		}
		if err := visit(&keyspaceHistory{v.pieces(life, id)}); err != nil {
			return err
		}
	}
	return nil
}

// newestFirst calls read for the newest state. If that fails with what the inventory has said, it
// calls read again for the whole history. Only that shows which objects are lost, and has the older
// bases that lead around a damaged one.
func (r *Reader) newestFirst(ctx context.Context, read func(scope) error) error {
	r.tookInventory = false
	err := read(newestState)
	if err == nil || !r.tookInventory || ctx.Err() != nil || errors.Is(err, ErrScratch) {
		return err
	}
	return read(wholeHistory)
}

// mergeInventory replaces the parts by one, which also has the objects that the intents have
// announced. That bounds what a reader has to fetch.
func (t *target) mergeInventory(ctx context.Context) error {
	r := readerOf(t.bucket, t.cluster)
	intents, err := listIntents(ctx, r.bucket, r.cluster, "")
	if err != nil {
		return err
	}
	v, err := r.readInventory(ctx)
	if err != nil {
		return err
	}
	uploaded, err := r.findUploaded(ctx, intents)
	if err != nil {
		return err
	}

	v = v.with(uploaded)
	if len(v.replaces) > 1 || len(uploaded) > 0 {
		if err := v.store(ctx, t.bucket, t.cluster); err != nil {
			return err
		}
	}
	return v.deleteFulfilled(ctx, t, intents)
}

// dropFromInventory removes purged groups from the inventory. No audit does that for an
// earlier life.
func (r *Reader) dropFromInventory(ctx context.Context, ids []wire.GroupID) error {
	v, err := r.readInventory(ctx)
	if errors.Is(err, errInventoryUnusable) {
		return nil // No reader takes its word.
	} else if err != nil {
		return err
	}

	rest := v.with(nil)
	maps.DeleteFunc(rest.entries, func(id historyID, _ []inventoryEntry) bool { return slices.Contains(ids, id.Group) })
	if len(rest.entries) == len(v.entries) {
		return nil
	}

	key, err := rest.put(ctx, r.bucket, r.cluster)
	if err == nil {
		err = r.checkOwner(key)
	}
	if err != nil {
		return fmt.Errorf("store the inventory: %w", err)
	}
	return rest.deleteReplaced(ctx, r.bucket)
}
