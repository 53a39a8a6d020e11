package read

import (
	"cmp"
	"context"
	"slices"
	"time"

	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
	"flotilla/internal/format/stage"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

// Origins says whose data each keyspace in the backup contains. A keyspace that no readable catalog
// contains gets only its group and its names. Recorded is false if the newest catalog is known to
// be below upgrade level 10. The keyspaces from below that level are marked as untraced.
func (l *Lister) Origins(ctx context.Context) (ops.Origins, error) {
	a, err := l.reader.ReadAccount(ctx, contents.Question{Names: contents.EveryName, Need: contents.WholeHistory})
	if err != nil {
		return ops.Origins{}, err
	}
	all := ops.Origins{Recorded: a.Newest.View == nil || a.Newest.Level() >= level.Version10}
	firstTraced, err := firstTracedGroup(ctx, a)
	if err != nil {
		return ops.Origins{}, err
	}
	if a.Newest.View != nil {
		all.Followers, all.RecordsFollowers = a.Newest.Followers(), a.Newest.Level() >= level.Version11
	}
	// The catalog that contains one deleted keyspace often contains many. Noting all of them saves
	// a search for each.
	known := map[wire.GroupID]ops.Origin{}
	note := func(c contents.SavedCatalog) {
		for g := range c.Live() {
			// A successor gets its sources together with its name.
			if _, isKnown := known[g.ID]; !isKnown && g.Stage() != stage.Building {
				origin := ops.OriginOf(g, a.Reader.Cluster())
				if g.ID < firstTraced || c.Level() < level.Version10 {
					origin.UntracedAt = max(origin.UntracedAt, g.ID)
				}
				known[g.ID] = origin
			}
		}
	}

	for _, history := range a.Histories {
		id := history.ID()
		if _, isKnown := known[id.Group]; !isKnown && a.Newest.View != nil {
			row, err := a.LastRow(ctx, id)
			if err != nil && !contents.IsPieceError(err) {
				return ops.Origins{}, err
			} else if row.Name != "" {
				note(row.In)
			}
		}
		origin := known[id.Group]
		origin.Group, origin.Name, origin.OwnName = id.Group, id.Name, id.Name
		if a.Newest.View != nil {
			g, _ := a.Newest.FindGroup(id.Group)
			origin.Deleted = contents.IsDeleted(a.Newest.View, id.Group) || g.Stage() == stage.Deleting
			if g.Name != "" {
				origin.Name = g.Name
			}
		}
		all.Keyspaces = append(all.Keyspaces, origin)
	}
	return all, nil
}

// firstTracedGroup returns the first id that was free in the last catalog below upgrade level 10,
// or 0 if the backup contains no such catalog that can be read.
func firstTracedGroup(ctx context.Context, a *contents.Account) (wire.GroupID, error) {
	if a.Newest.View == nil {
		return 0, nil
	}
	isTraced := func(c contents.SavedCatalog) bool { return c.Level() >= level.Version10 }
	last, _, err := a.CatalogsAround(ctx, a.UsableCatalogs(), a.Newest, isTraced)
	switch {
	case err != nil && !contents.IsPieceError(err):
		return 0, err
	case err != nil || isTraced(last):
		return 0, nil
	}
	return last.NextGroupID(), nil
}

// PastKeyspace is a keyspace that a saved catalog contains. It is exported for flotilla's own
// packages.
type PastKeyspace struct {
	ops.Origin
	// GoneBy is the time of a later catalog that no longer contains it, or zero if there is none.
	GoneBy time.Time
	// HasUnknownFollowers says that it was last saved below upgrade level 11, where a cluster
	// records no followers.
	HasUnknownFollowers bool
}

// PastKeyspaces returns the last row of each keyspace in the saved catalogs that can be read, also
// of those whose data left the backup. They are sorted by group. It reads a catalog for each
// deletion.
func (l *Lister) PastKeyspaces(ctx context.Context) (all []PastKeyspace, _ error) {
	a, err := l.reader.ReadAccount(ctx, contents.Question{Need: contents.WholeHistory})
	if err != nil || a.Newest.View == nil {
		return nil, err
	}
	catalogs, isKnown := a.UsableCatalogs(), map[records.HistoryID]bool{}
	var later time.Time
	for i, stored := range slices.Backward(catalogs) {
		if !contents.MayPrecedeDeletion(catalogs, i) {
			later = time.UnixMilli(stored.Last)
			continue
		}
		c, err := a.ReadOlderCatalog(ctx, stored)
		if contents.IsPieceError(err) {
			continue
		} else if err != nil {
			return nil, err
		}

		for g := range c.Live() {
			id := records.HistoryID{Name: g.OwnName(), Group: g.ID}
			if g.Name == "" || g.Stage() == stage.Building || isKnown[id] {
				continue
			}
			isKnown[id] = true
			k := PastKeyspace{Origin: ops.OriginOf(g, a.Reader.Cluster()), GoneBy: later}
			k.HasUnknownFollowers = c.Level() < level.Version11
			k.Deleted = k.Deleted || contents.IsDeleted(a.Newest.View, g.ID)
			all = append(all, k)
		}
		later = time.UnixMilli(c.SavedAt)
	}
	slices.SortStableFunc(all, func(a, b PastKeyspace) int { return cmp.Compare(a.Group, b.Group) })
	return all, nil
}
