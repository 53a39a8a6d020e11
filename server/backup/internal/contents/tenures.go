package contents

import (
	"context"
	"slices"
	"sort"

	"flotilla/catalog"
	"flotilla/internal/format/stage"
	"flotilla/server/backup/internal/records"
)

// From upgrade level 9 on, the command that takes a name away notes a catalog.Tenure in the
// keyspace's row, and that row stays until a catalog with it is saved. So whatever a reader needs
// to know of a former owner is in one place: the last saved row of its group. This file finds it.
//
// Only a forced deletion leaves no tenure. Its last row shows the keyspace as live.

// maxParsed bounds Account.parsed. It is more than the depth of a search.
const maxParsed = 24

// SavedRow is the last saved row of a group under one name.
type SavedRow struct {
	// Group is zero if no catalog contains the group with that name.
	catalog.Group
	// In is the catalog with the row, or else the last one before the group was gone. Next is the
	// first in which it is gone, and is zero if it is not.
	In, Next SavedCatalog
	// isGoneInAll says that the group was gone before the first catalog. In is the newest then.
	isGoneInAll bool
}

// HasTenures reports whether the cluster had upgrade level 9 when it last saved its catalog.
func (a *Account) HasTenures() bool {
	return a.Newest.View != nil && recordsTenures(a.Newest.View)
}

// UsableCatalogs returns the catalogs up to a.Newest.
func (a *Account) UsableCatalogs() []Piece { return a.Catalogs[:len(a.Catalogs)-len(a.Skipped)] }

// LastRow returns the last saved row of an owner. a.Newest must be set.
func (a *Account) LastRow(ctx context.Context, id records.HistoryID) (row SavedRow, err error) {
	isGone := func(c SavedCatalog) bool {
		g, _ := c.FindGroup(id.Group)
		return IsDeleted(c.View, id.Group) || (g.WasResumed() && g.Name != id.Name)
	}
	row.In = a.Newest
	if isGone(a.Newest) {
		if err := a.ListOlderSnapshots(ctx); err != nil {
			return SavedRow{}, err
		}
		row.In, row.Next, err = a.CatalogsAround(ctx, a.UsableCatalogs(), a.Newest, isGone)
		if err != nil {
			return SavedRow{}, err
		}
	}
	row.isGoneInAll = isGone(row.In)
	if g, _ := row.In.FindGroup(id.Group); g.OwnName() == id.Name && !row.isGoneInAll {
		row.Group = g
	}
	return row, nil
}

// Rank orders the owners of a name. It is 0 for one that lost the name below upgrade level 9.
//
// A tenure's Order is a version of the topology. Without one, the owner lost the name after its
// last catalog, and so after any tenure that had ended there, and before any other. Doubling the
// versions leaves room for that.
func (r *SavedRow) Rank() uint64 {
	switch {
	case r.Last.Order != 0:
		return 2 * r.Last.Order
	case r.Stage().HasLostName() || !recordsTenures(r.In.View) || r.isGoneInAll:
		return 0
	}
	return 2*r.In.Topology.Version + 1
}

// HasNameStill reports whether the keyspace is live in the newest catalog.
func (r *SavedRow) HasNameStill() bool { return r.Stage() == stage.Live && r.Next.View == nil }

// HasAccess reports whether the row says whom the keyspace admitted, at upgrade level 9.
func (r *SavedRow) HasAccess() bool {
	return r.Last.Order != 0 || (r.Stage() == stage.Live && recordsTenures(r.In.View))
}

// AsItWas returns the row as it was under its own name, and a catalog with that row in place of any
// other keyspace of the name.
func (r *SavedRow) AsItWas() (*catalog.View, catalog.Group) {
	g := r.Group
	if !g.Stage().HasLostName() {
		return r.In.View, g
	}
	g.Name, g.Access = g.FormerName, g.Last.Access
	g.FormerName, g.Until, g.Last = "", 0, catalog.Tenure{}

	view := *r.In.View
	view.Groups = slices.Clone(view.Groups)
	for i := range view.Groups {
		if other := &view.Groups[i]; other.ID == g.ID {
			*other = g
		} else if other.Name == g.Name {
			other.Access = catalog.Access{}
		}
	}
	return &view, g
}

// ReadOlderCatalog is ReadCatalog for a search. The caller must not change the result.
func (a *Account) ReadOlderCatalog(ctx context.Context, p Piece) (SavedCatalog, error) {
	if c, found := a.parsed[p.ID()]; found && p.Unusable == nil {
		return c, nil
	}
	c, err := a.Reader.ReadCatalog(ctx, p)
	if err != nil {
		return c, err
	}
	if a.parsed == nil || len(a.parsed) >= maxParsed {
		a.parsed = map[PieceID]SavedCatalog{}
	}
	a.parsed[p.ID()] = c
	return c, nil
}

// CatalogsAround returns the last of the catalogs for which isGone is false, or newest if there is
// none, and the first for which it is true. newest is the content of the last catalog, and isGone
// is true for it.
//
// The search is binary. It treats an unreadable catalog as one that still contains the keyspace,
// and fails only if no later catalog turns out to have it.
func (a *Account) CatalogsAround(
	ctx context.Context,
	catalogs []Piece,
	newest SavedCatalog,
	isGone func(SavedCatalog) bool,
) (last, next SavedCatalog, lastErr error) {
	last, next = newest, newest
	// The search continues among the later catalogs after each false, and among the earlier ones
	// after each true. So the two that are kept here end up as neighbours.
	sort.Search(len(catalogs)-1, func(i int) bool {
		c, err := a.ReadOlderCatalog(ctx, catalogs[i])
		if err == nil && isGone(c) {
			next = c
			return true
		}
		last, lastErr = c, err
		return false
	})
	return last, next, lastErr
}
