package contents

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/saved"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/storage"
)

// The inventory is a stored list of the objects that are needed to restore the newest state of each
// group. It saves a recovery from listing the groups' folders, which grow with the backup's age
// (DESIGN.md#the-inventory). For a keyspace, that is the last base and the changes after it. For
// any other group it is the last snapshot (see snapshots.go). These are the terms:
//   - An intent is a small object that announces a direct upload to a group's folder.
//   - An audit lists all folders, and stores a new inventory.
//   - A part is one object in records.InventoryFolder. The inventory is the union of its parts.
//
// Every object of the newest state can be found through a pack, an intent or a part. These rules
// keep that true through crashes, and with several coordinators:
//  1. Sorting adds a part that lists the objects that it stored. Only then does it delete the
//     packs.
//  2. Any other upload to a group's folder stores an intent first (see intents.go).
//  3. A part is deleted only after a new part is stored that covers it. A merge ensures that by
//     reading the old part. An audit does so by listing the folders after seeing the old part.
//  4. A reader looks at the packs and the intents first, and at the parts last.
//
// A folder may have objects from before its inventory, such as the ones that version 0.5 stored. So
// the inventory is used only if one of its parts is marked complete. That mark says that the part
// derives from a listing of the folders. Tools that copy a backup follow none of the rules, so the
// mark is a seal, which a copy breaks (see seal.go).
//
// The inventory continues to list a lost object, which is how readers know of the loss (see
// uploads). So a reader that meets any fault falls back on listing the folders.

// undeliveredPartKept is the age up to which a part that cannot be downloaded is not replaced.
// Readers list the folders while it is there.
const undeliveredPartKept = 3 * IdleAuditInterval

// Scope says how much of each keyspace's history a reader needs.
type Scope bool

const (
	// With WholeHistory, a reader lists the folders. With NewestState, it uses the inventory if
	// that is complete, and then may not see what precedes the last base of each group.
	WholeHistory Scope = false
	NewestState  Scope = true
)

// Inventory is a part that is being built, or the union of some that were read.
type Inventory struct {
	Complete bool
	Entries  map[records.HistoryID][]records.InventoryEntry
	// disordered lists the histories for which records.InventoryHistory.Disordered is set.
	disordered map[records.HistoryID]bool
	// Replaces are the parts that may be deleted once this inventory is stored.
	Replaces []bucket.Object
	// Undelivered lists the keys of the parts that could not be downloaded, but may be intact.
	Undelivered []string
	// sealBroken says that the inventory would be complete, but a seal does not fit. rolledBack
	// says that it would be complete, but is missing the part that was stored last.
	sealBroken, rolledBack bool
}

// NewInventory returns an empty inventory that is not complete.
func NewInventory() *Inventory {
	return &Inventory{
		Entries:    map[records.HistoryID][]records.InventoryEntry{},
		disordered: map[records.HistoryID]bool{},
	}
}

// TrimmedCopy returns a copy of v, from which histories can be removed without changing v. If v is
// complete, the copy is trimmed (see Trim).
func (v *Inventory) TrimmedCopy() *Inventory { return v.With(nil) }

// Add records the pieces that are objects in the folder of a group. It skips sections of packs, and
// the markers of records.KindBegan.
func (v *Inventory) Add(pieces ...Piece) {
	changed := map[records.HistoryID]bool{}
	for _, p := range pieces {
		if p.Packed == nil && p.Kind != records.KindBegan {
			id := records.HistoryID{Name: p.Name, Group: p.Group}
			v.Entries[id] = append(v.Entries[id], EntryOf(p))
			changed[id] = true
		}
	}

	for id := range changed {
		v.Entries[id] = sortedEntries(v.Entries[id])
		// No keyspace can have this name, so flotilla did not make the folder.
		if id.Name != "" && catalog.CheckKeyspaceName(id.Name) != nil {
			delete(v.Entries, id)
		}
	}
}

// Trim drops the entries of a history that end before its last base. It first notes whether their
// times are out of order, so it must be called only if the inventory contains the whole end of the
// history. These entries stay:
//   - The marker of the keyspace's deletion (records.KindEnded).
//   - Changes that end exactly at the base, because they have the time of its last command.
//   - The last changes. A base may arrive before the changes that lead up to it, and their times
//     must then be compared with those before them.
//
// A group that is not a keyspace keeps its last snapshot, and the marker of its deletion.
func (v *Inventory) Trim(id records.HistoryID) {
	if id.Name == "" && len(v.Entries[id]) > 0 {
		v.Entries[id] = lastOfEachKind(v.Entries[id])
		return
	}

	lastIndex := map[records.Kind]wire.Index{}
	for _, e := range v.Entries[id] {
		lastIndex[e.Kind] = max(lastIndex[e.Kind], e.To)
	}
	isOld := func(e records.InventoryEntry) bool {
		return e.Kind != records.KindEnded && e.To < min(lastIndex[records.KindBase], lastIndex[e.Kind])
	}
	if !slices.ContainsFunc(v.Entries[id], isOld) {
		return
	}

	// The timeline's id only affects the pieces' keys, which a TimeOrder ignores.
	times := NewTimeOrder(&History{v.Pieces(wire.ClusterID{}, id)})
	if len(times.Falls()) > 0 {
		v.disordered[id] = true
	}
	// The first copy leaves a shared slice unchanged, and the second frees the unused space.
	v.Entries[id] = slices.Clone(slices.DeleteFunc(slices.Clone(v.Entries[id]), isOld))
}

func lastOfEachKind(sorted []records.InventoryEntry) (last []records.InventoryEntry) {
	for i, e := range sorted {
		if i+1 == len(sorted) || sorted[i+1].Kind != e.Kind {
			last = append(last, e)
		}
	}
	return last
}

// sortedEntries sorts entries, and removes duplicates.
func sortedEntries(entries []records.InventoryEntry) []records.InventoryEntry {
	slices.SortFunc(entries, func(a, b records.InventoryEntry) int {
		return cmp.Or(
			cmp.Compare(a.Kind, b.Kind),
			cmp.Compare(a.To, b.To),
			cmp.Compare(startOf(a.Kind, a.From), startOf(b.Kind, b.From)),
			cmp.Compare(a.Last, b.Last),
			cmp.Compare(a.First, b.First),
		)
	})
	return slices.Compact(entries)
}

// Pieces returns the objects that the inventory lists for one history.
func (v *Inventory) Pieces(timeline wire.ClusterID, id records.HistoryID) []Piece {
	pieces := make([]Piece, len(v.Entries[id]))
	for i, x := range v.Entries[id] {
		pieces[i] = pieceOf(timeline, id, x)
	}
	return pieces
}

// EntryOf returns the entry for a piece that is a whole object.
func EntryOf(p Piece) records.InventoryEntry {
	return records.InventoryEntry{
		Kind:     p.Kind,
		From:     p.From,
		To:       p.To,
		Revision: p.Revision,
		First:    p.First,
		Last:     p.Last,
		Size:     p.Object.Size,
	}
}

// pieceOf is the reverse of EntryOf.
func pieceOf(timeline wire.ClusterID, id records.HistoryID, x records.InventoryEntry) Piece {
	e := records.Extent{
		Kind:     x.Kind,
		Group:    id.Group,
		Name:     id.Name,
		From:     x.From,
		To:       x.To,
		Revision: x.Revision,
		First:    x.First,
		Last:     x.Last,
	}
	return Piece{Extent: e, Object: bucket.Object{Key: e.Key(timeline), Size: x.Size}}
}

// Put stores the inventory as a new part, and returns its key. It seals the part if the inventory
// is complete. It deletes nothing.
func (v *Inventory) Put(ctx context.Context, b bucket.Bucket, timeline wire.ClusterID) (key string, err error) {
	var stored records.InventoryPart
	for id, entries := range v.Entries {
		history := records.InventoryHistory{ID: id, Entries: entries, Disordered: v.disordered[id]}
		stored.Histories = append(stored.Histories, history)
	}

	key = records.NewPartKey(timeline)
	if !v.Complete {
		stored.Seal, err = NewReader(b, timeline).sealAfterLoss(ctx, key)
		if err != nil {
			return "", err
		}
	}

	ctx, stamps := storage.WatchStamps(ctx)
	err = PutPart(ctx, b, timeline, key, stored)
	if err == nil && v.Complete {
		err = PutPart(ctx, b, timeline, records.NewPartKey(timeline), records.InventoryPart{Seal: sealOf(key, stamps)})
	}
	if err == nil {
		err = noteLastPart(ctx, b, timeline, key)
	}
	return key, err
}

// PutPart stores a new part, and reads it back.
func PutPart(
	ctx context.Context,
	b bucket.Bucket,
	timeline wire.ClusterID,
	key string,
	stored records.InventoryPart,
) error {
	unencrypted := records.ObjectWriter{Index: records.Index{Cluster: timeline}}
	return PutObject(ctx, VerifyingBucket{RetryingBucket{b}}, key, unencrypted, func(w *records.ObjectWriter) error {
		return w.AddSmall(records.InventoryExtent, records.Ties{}, stored.Encode())
	})
}

// Store stores the inventory as a new part, and then deletes the parts that it replaces.
func (v *Inventory) Store(ctx context.Context, b bucket.Bucket, timeline wire.ClusterID) error {
	if _, err := v.Put(ctx, b, timeline); err != nil {
		return fmt.Errorf("store the inventory: %w", err)
	}
	return v.DeleteReplaced(ctx, b)
}

// DeleteReplaced deletes the parts that v replaces. v must be stored already.
func (v *Inventory) DeleteReplaced(ctx context.Context, b bucket.Bucket) error {
	var keys []string
	for _, o := range v.Replaces {
		// A part that was not read may prove a loss, so leave it for later audits to try again.
		storedAt, _ := records.PackTime(o.Key)
		if !slices.Contains(v.Undelivered, o.Key) || time.Since(TimeAt(storedAt)) > undeliveredPartKept {
			keys = append(keys, o.Key)
		}
	}
	if len(keys) == 0 {
		return nil
	}
	return b.Delete(ctx, keys)
}

// ListInventory returns the objects that store the parts of a timeline's inventory.
func ListInventory(ctx context.Context, b bucket.Bucket, timeline wire.ClusterID) (parts []bucket.Object, _ error) {
	for o, err := range b.List(ctx, records.InventoryFolder(timeline)) {
		if err != nil {
			return nil, fmt.Errorf("list the inventory: %w", err)
		}
		if _, ours := records.PackTime(o.Key); ours {
			parts = append(parts, o)
		}
	}
	return parts, nil
}

// ErrInventoryUnusable says that a part is damaged, or that the parts keep changing.
var ErrInventoryUnusable = errors.New("the inventory cannot be used until the next audit")

// ReadInventory returns the union of the parts, and caches it in r for the next call. A listing is
// not atomic: during a merge it may miss both an old part and the new one. So ReadInventory lists
// the parts again after reading them, and starts over if they changed, up to rereads times.
//
// With ErrInventoryUnusable it returns the union of the parts that it could read. That is not
// complete, but still shows what was uploaded.
func (r *Reader) ReadInventory(ctx context.Context) (*Inventory, error) {
	parts, err := ListInventory(ctx, r.Bucket, r.TimelineID)
	switch {
	case err != nil:
		return nil, err
	case len(parts) == 0:
		return NewInventory(), nil
	case r.inventory != nil && slices.Equal(r.inventory.Replaces, parts):
		return r.inventory, nil
	}

	var v *Inventory
	for range rereads {
		var readErr error
		v, readErr = r.readNeededParts(ctx, parts)
		again, err := ListInventory(ctx, r.Bucket, r.TimelineID)
		switch {
		case err != nil:
			return nil, err
		case !slices.Equal(again, parts) || IsTransient(readErr):
			parts = again
		case readErr != nil && !isFaultOfPart(readErr):
			return nil, readErr
		case readErr != nil:
			return v, fmt.Errorf("%w: %v", ErrInventoryUnusable, readErr)
		default:
			r.inventory = v
			return v, nil
		}
	}
	v.Complete = false
	return v, ErrInventoryUnusable
}

// A folder contains a few parts, unless it is a replica that keeps deleted objects. From ManyParts
// on, a reader begins with the NewestParts, which usually include the last merge and its seal.
const ManyParts, NewestParts = 16, 8

// readNeededParts is readParts, but leaves out the older parts of a copy that contains many. A
// copy's inventory only shows what was uploaded, and each merge carried that over into a newer
// part.
func (r *Reader) readNeededParts(ctx context.Context, parts []bucket.Object) (*Inventory, error) {
	if len(parts) >= ManyParts {
		v, err := r.readParts(ctx, parts[len(parts)-NewestParts:])
		if err == nil && v.sealBroken {
			v.Replaces = parts
			return v, nil
		}
	}
	return r.readParts(ctx, parts)
}

// readParts downloads the parts, and returns their union. It continues after a part that cannot be
// used, and then returns the first such error with a union that is not complete.
func (r *Reader) readParts(ctx context.Context, parts []bucket.Object) (*Inventory, error) {
	v := NewInventory()
	v.Replaces = parts
	lastPart := r.readLastPart(ctx)
	ctx, stamps := storage.WatchStamps(ctx)

	var mu sync.Mutex
	var seals []records.Seal
	faults := make([]error, len(parts))
	err := ListConcurrently(ctx, len(parts), FetchesAtOnce, func(ctx context.Context, i int) error {
		stored, err := r.readPart(ctx, parts[i])
		if isFaultOfPart(err) {
			faults[i] = err
			return nil
		} else if err != nil {
			return err
		}
		mu.Lock()
		defer mu.Unlock()
		seals = append(seals, stored.Seal)
		v.merge(stored.Histories)
		return nil
	})
	for i, fault := range faults {
		if errors.Is(fault, ErrUndelivered) && !errors.Is(fault, storage.ErrArchived) {
			v.Undelivered = append(v.Undelivered, parts[i].Key)
		}
	}
	if err := cmp.Or(err, cmp.Or(faults...)); err != nil {
		return v, err
	}
	state := checkSeals(parts, seals, stamps)
	v.Complete, v.sealBroken = state == sealsIntact, state == sealsBroken
	v.rolledBack = v.Complete && isMissingLastPart(parts, lastPart)
	v.Complete = v.Complete && !v.rolledBack
	return v, nil
}

// isFaultOfPart tells a part that cannot be used from an outage of the bucket. Only the first kind
// may be replaced without being read, since that gives up what it proves.
func isFaultOfPart(err error) bool {
	isUnusable := IsPieceError(err) || IsUnsound(err) || errors.Is(err, storage.ErrArchived)
	return isUnusable && !errors.Is(err, storage.ErrThrottled)
}

// readPart downloads one part, and checks its entries.
func (r *Reader) readPart(ctx context.Context, part bucket.Object) (stored records.InventoryPart, _ error) {
	var body []byte
	whole := Piece{Extent: records.InventoryExtent, Object: part}
	err := r.ReadPieces(ctx, []Piece{whole}, func(_ records.Extent, content io.Reader) (err error) {
		body, err = io.ReadAll(io.LimitReader(content, records.MaxInventoryBytes))
		return err
	})
	if err != nil {
		return stored, err
	}
	stored, err = records.DecodeInventoryPart(body)
	if err != nil {
		return stored, &ObjectError{part.Key, err}
	}
	return stored, nil
}

// merge adds the histories of a part.
func (v *Inventory) merge(histories []records.InventoryHistory) {
	for _, h := range histories {
		if earlier := v.Entries[h.ID]; earlier != nil {
			h.Entries = sortedEntries(append(earlier, h.Entries...))
		}
		v.Entries[h.ID] = h.Entries
		if h.Disordered {
			v.disordered[h.ID] = true
		}
	}
}

// eachSorted calls visit for each history in the folders of the keyspaces, which excludes what is
// still in packs. name selects one keyspace, or all if it is empty. Histories of the same name are
// visited one after another. If the inventory was used instead of a listing, eachSorted sets
// r.UsedInventory.
func (r *Reader) eachSorted(ctx context.Context, name string, need Scope, visit func(*History) error) error {
	if need == NewestState {
		v, err := r.currentInventory(ctx, records.KeyspacesFolder(r.TimelineID, name))
		switch {
		case errors.Is(err, ErrInventoryUnusable):
			saved.ExplainListing(ctx, err.Error())
		case err != nil:
			return err
		case !v.Complete:
			saved.ExplainListing(ctx, v.whyIncomplete())
		default:
			r.UsedInventory, r.disordered = true, v.disordered
			return v.each(r.TimelineID, name, visit)
		}
	}
	return EachHistory(ctx, r.Bucket, r.TimelineID, records.KeyspacesFolder(r.TimelineID, name), visit)
}

// currentInventory returns the inventory. If it is complete, the objects that intents announced
// below folder, and that exist, are added to it.
func (r *Reader) currentInventory(ctx context.Context, folder string) (*Inventory, error) {
	intents, err := ListIntents(ctx, r.Bucket, r.TimelineID, folder)
	if err != nil {
		return nil, err
	}
	v, err := r.ReadInventory(ctx)
	if err != nil || !v.Complete {
		return v, err
	}
	uploaded, err := r.FindUploaded(ctx, intents)
	return v.With(uploaded), err
}

// With returns a copy of the inventory that also contains the pieces. A complete one is trimmed.
func (v *Inventory) With(pieces []Piece) *Inventory {
	more := new(*v)
	more.Entries, more.disordered = maps.Clone(v.Entries), maps.Clone(v.disordered)
	for _, p := range pieces {
		id := records.HistoryID{Name: p.Name, Group: p.Group}
		more.Entries[id] = slices.Clone(more.Entries[id])
	}
	more.Add(pieces...)
	if more.Complete {
		for id := range more.Entries {
			more.Trim(id)
		}
	}
	return more
}

// each visits the histories of the keyspace name, or of all keyspaces if name is empty.
func (v *Inventory) each(timeline wire.ClusterID, name string, visit func(*History) error) error {
	ids := slices.SortedFunc(maps.Keys(v.Entries), func(a, b records.HistoryID) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Group, b.Group))
	})
	for _, id := range ids {
		if id.Name == "" || (name != "" && id.Name != name) {
			continue
		}
		if err := visit(&History{v.Pieces(timeline, id)}); err != nil {
			return err
		}
	}
	return nil
}

// IsMerged reports whether the inventory was read from a single part, not counting its seal.
func (v *Inventory) IsMerged() bool {
	if v.Complete {
		return len(v.Replaces) <= 2
	}
	return len(v.Replaces) <= 1
}
