package backup

import (
	"context"
	"maps"
	"slices"

	"golang.org/x/sync/errgroup"

	"flotilla/internal/replica/guard"
)

// The inventory has each keyspace's objects from its last base on. So it serves not only the latest
// state, but any moment after that base. An earlier moment needs a listing of the folder.
//
// The result must be the one that a listing gives. The older objects matter to a later moment in
// one way: they may show that a clock was wrong, which puts later times in doubt (see timeline.go).
// Therefore a folder is also listed in two more cases:
//   - The inventory has noted that the keyspace's times were out of order (inventory.trim).
//   - The replay finds times out of order (State.timesFall). How far that doubt reaches depends on
//     the older objects.

// historiesAt returns the histories of a name, or of all names if it is empty, with all pieces that
// a restore to m needs. They are sorted by name and then by age. need says whether the inventory
// may be used, and r.usedInventory says afterwards whether it was.
func (r *Reader) historiesAt(ctx context.Context, name string, m Moment, need scope) ([]*keyspaceHistory, error) {
	r.usedInventory = false
	histories, err := r.historiesFor(ctx, name, need)
	if err != nil || !r.usedInventory || m == (Moment{}) {
		return histories, err
	}

	all, toList := map[string]bool{}, map[string]bool{}
	for _, history := range histories {
		id := history.id()
		all[id.Name] = true
		if r.disordered[id] || !history.beginsBefore(m) {
			toList[id.Name] = true
		}
	}
	// One listing takes fewer requests than a listing of each folder, if most folders are needed.
	if 2*len(toList) > len(all) {
		r.usedInventory = false
		return r.histories(ctx, name)
	}
	return r.withFoldersListed(ctx, histories, toList)
}

func (history *keyspaceHistory) id() historyID {
	return historyID{history.pieces[0].Name, history.pieces[0].Group}
}

// beginsBefore reports whether the history has a base from which m is reached, whatever precedes
// that base. A base that has the wanted revision is not enough, as it may have later commands.
func (history *keyspaceHistory) beginsBefore(m Moment) bool {
	return slices.ContainsFunc(history.pieces, func(p piece) bool {
		if m.Time.IsZero() {
			return p.Kind == kindBase && p.Revision < m.Revision
		}
		return p.Kind == kindBase && !m.precedes(p)
	})
}

// withFoldersListed returns histories, in which the objects of the given names come from listings
// of their folders. The sections in packs are kept, because packs must be read before folders.
func (r *Reader) withFoldersListed(
	ctx context.Context,
	histories []*keyspaceHistory,
	names map[string]bool,
) ([]*keyspaceHistory, error) {
	pieces, err := r.listFolders(ctx, slices.Collect(maps.Keys(names)))
	if err != nil {
		return nil, err
	}

	var result []*keyspaceHistory
	for _, history := range histories {
		if !names[history.id().Name] {
			result = append(result, history)
			continue
		}
		pieces = append(pieces, slices.DeleteFunc(history.pieces, func(p piece) bool { return p.packed == nil })...)
	}

	byID := map[historyID][]piece{}
	for _, p := range pieces {
		id := historyID{p.Name, p.Group}
		byID[id] = append(byID[id], p)
	}
	for _, listed := range byID {
		result = append(result, &keyspaceHistory{listed})
	}
	slices.SortFunc(result, compareHistories)
	return result, nil
}

// listFolders returns the objects in the folders of the keyspaces with the given names.
func (r *Reader) listFolders(ctx context.Context, names []string) ([]piece, error) {
	var folders []string
	for _, name := range names {
		folders = append(folders, keyspacesFolder(r.lifeID, name))
	}
	return r.listPieces(ctx, folders)
}

// listPieces returns the objects whose keys begin with one of the prefixes.
func (r *Reader) listPieces(ctx context.Context, prefixes []string) ([]piece, error) {
	found := make([][]piece, len(prefixes))
	err := listConcurrently(ctx, len(prefixes), fetchesAtOnce, func(ctx context.Context, i int) error {
		return eachHistory(ctx, r.bucket, r.lifeID, prefixes[i], func(history *keyspaceHistory) error {
			found[i] = append(found[i], history.pieces...)
			return nil
		})
	})
	return slices.Concat(found...), err
}

// listConcurrently calls list with each number below count, up to atOnce at a time. The first error
// cancels the other calls, and is returned.
func listConcurrently(ctx context.Context, count, atOnce int, list func(ctx context.Context, i int) error) error {
	listing, ctx := errgroup.WithContext(ctx)
	listing.SetLimit(atOnce)
	for i := range count {
		listing.Go(func() error {
			return guard.Catch(func() error { return list(ctx, i) })
		})
	}
	return listing.Wait()
}
