package contents

import (
	"context"
	"errors"
	"maps"
	"slices"

	"golang.org/x/sync/errgroup"

	"flotilla/internal/util/guard"
	"flotilla/server/backup/internal/records"
)

// The inventory lists each keyspace's objects from its last base on. So it serves not only the
// latest state, but any moment after that base. An earlier moment needs a listing of the folder, or
// of a part of it (see window.go).
//
// The result must be the one that a listing gives. The older objects matter to a later moment in
// one way: they may show that a clock was wrong, which puts later times in doubt (see
// timeorder.go). Therefore the whole folder is listed in two cases:
//   - The inventory noted that the keyspace's times were out of order (Inventory.Trim).
//   - The replay finds times out of order (see package read). How far that doubt reaches depends on
//     the older objects.

// historiesAt returns the histories of a name, or of all names if it is empty, with all pieces that
// a restore to m needs. They are sorted by name and group id. need says whether the inventory may
// be used, and r.UsedInventory says afterwards whether it was.
func (r *Reader) historiesAt(ctx context.Context, name string, m Moment, need Scope) ([]*History, error) {
	r.UsedInventory = false
	histories, err := r.HistoriesFor(ctx, name, need)
	if err != nil || !r.UsedInventory || m == (Moment{}) {
		return histories, err
	}

	byName, toList := map[string][]*History{}, map[string]bool{}
	for _, history := range histories {
		id := history.ID()
		byName[id.Name] = append(byName[id.Name], history)
		if r.disordered[id] || !history.beginsBefore(m) {
			toList[id.Name] = true
		}
	}
	// One listing takes fewer requests than some for each folder, if most are needed and short.
	if name == "" && 2*len(toList) > len(byName) && r.foldersSeemShort(ctx, histories) {
		r.UsedInventory = false
		return r.HistoriesFor(ctx, name, WholeHistory)
	}

	names := slices.Sorted(maps.Keys(byName))
	found := make([][]*History, len(names))
	err = ListConcurrently(ctx, len(names), FetchesAtOnce, func(ctx context.Context, i int) (err error) {
		found[i] = byName[names[i]]
		if toList[names[i]] {
			found[i], err = r.listFor(ctx, found[i], m)
		}
		return err
	})
	return slices.Concat(found...), err
}

// HistoriesFor collects the histories that EachKeyspace finds, sorted by name and group id.
func (r *Reader) HistoriesFor(ctx context.Context, name string, need Scope) (histories []*History, err error) {
	err = r.EachKeyspace(ctx, name, need, func(history *History) error {
		histories = append(histories, history)
		return nil
	})
	slices.SortFunc(histories, compareIDs)
	return histories, err
}

// foldersSeemShort reports whether one request lists the folder of the keyspace with the longest
// log. Its folder is probably the longest too.
func (r *Reader) foldersSeemShort(ctx context.Context, histories []*History) bool {
	var furthest Piece
	for _, history := range histories {
		for _, p := range history.Pieces {
			if p.To >= furthest.To {
				furthest = p
			}
		}
	}
	_, isShort := r.listIfShort(ctx, furthest.Name)
	return isShort
}

// listFor returns the histories of one name with all pieces that a restore to m needs.
// known are its histories by the inventory and the packs.
func (r *Reader) listFor(ctx context.Context, known []*History, m Moment) ([]*History, error) {
	name := known[0].ID().Name
	listed, isShort := r.listIfShort(ctx, name)
	if isShort {
		return withPackedPieces(listed, known), nil
	}

	isDisordered := func(history *History) bool { return r.disordered[history.ID()] }
	if !slices.ContainsFunc(known, isDisordered) {
		found, err := r.listAround(ctx, known, m)
		if !errors.Is(err, errNoWindow) {
			return found, err
		}
	}
	listed, err := r.listFolders(ctx, []string{name})
	return withPackedPieces(listed, known), err
}

// ID returns the name and the group of the history, which must contain a piece.
func (history *History) ID() records.HistoryID {
	return records.HistoryID{Name: history.Pieces[0].Name, Group: history.Pieces[0].Group}
}

// beginsBefore reports whether the history contains a base from which m is reached.
func (history *History) beginsBefore(m Moment) bool {
	return slices.ContainsFunc(history.Pieces, m.isReachedFrom)
}

// isReachedFrom reports whether p is a base from which m is reached, whatever precedes that base. A
// base that has the wanted revision is not enough, as it may have later commands.
func (m Moment) isReachedFrom(p Piece) bool {
	if m.Time.IsZero() {
		return p.Kind == records.KindBase && p.Revision < m.Revision
	}
	return p.Kind == records.KindBase && !p.IsAfter(m)
}

// withPackedPieces returns the histories that the listed objects form with the sections of packs in
// known. Those sections are kept, because packs must be read before folders.
func withPackedPieces(listed []Piece, known []*History) []*History {
	byID := map[records.HistoryID][]Piece{}
	for _, p := range listed {
		id := records.HistoryID{Name: p.Name, Group: p.Group}
		byID[id] = append(byID[id], p)
	}
	for _, history := range known {
		for _, p := range history.Pieces {
			if p.Packed != nil {
				byID[history.ID()] = append(byID[history.ID()], p)
			}
		}
	}

	var histories []*History
	for _, pieces := range byID {
		histories = append(histories, &History{pieces})
	}
	slices.SortFunc(histories, compareIDs)
	return histories
}

// listFolders returns the objects in the folders of the keyspaces with the given names.
func (r *Reader) listFolders(ctx context.Context, names []string) ([]Piece, error) {
	var folders []string
	for _, name := range names {
		folders = append(folders, records.KeyspacesFolder(r.TimelineID, name))
	}
	return r.ListPieces(ctx, folders)
}

// ListPieces returns the objects whose keys begin with one of the prefixes.
func (r *Reader) ListPieces(ctx context.Context, prefixes []string) ([]Piece, error) {
	found := make([][]Piece, len(prefixes))
	err := ListConcurrently(ctx, len(prefixes), FetchesAtOnce, func(ctx context.Context, i int) error {
		return EachHistory(ctx, r.Bucket, r.TimelineID, prefixes[i], func(history *History) error {
			found[i] = append(found[i], history.Pieces...)
			return nil
		})
	})
	return slices.Concat(found...), err
}

// ListConcurrently calls list with each number below count, up to atOnce at a time. The first error
// cancels the other calls, and is returned.
func ListConcurrently(ctx context.Context, count, atOnce int, list func(ctx context.Context, i int) error) error {
	listing, ctx := errgroup.WithContext(ctx)
	listing.SetLimit(atOnce)
	for i := range count {
		listing.Go(func() error {
			return guard.Catch(func() error { return list(ctx, i) })
		})
	}
	return listing.Wait()
}
