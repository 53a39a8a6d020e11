package backup

import (
	"context"
	"slices"

	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
	"flotilla/internal/format/stage"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/records"
)

// Origins says whose data each keyspace in the backup has. A keyspace that no readable catalog has
// gets only its group and its names. Recorded is false if the newest catalog is known to be below
// upgrade level 10. It is exported for flotilla's own packages.
func (r *Reader) Origins(ctx context.Context) (ops.Origins, error) {
	a, err := r.readAccount(ctx, question{names: everyName, need: wholeHistory})
	if err != nil {
		return ops.Origins{}, err
	}
	all := ops.Origins{Recorded: a.newest.View == nil || a.newest.Level() >= level.Version10}
	// The catalog that has one deleted keyspace often has many. Noting all of them saves a search
	// for each.
	known := map[wire.GroupID]ops.Origin{}
	note := func(c savedCatalog) {
		for g := range c.Live() {
			// A successor gets its sources together with its name.
			if _, isKnown := known[g.ID]; !isKnown && g.Stage() != stage.Building {
				known[g.ID] = ops.OriginOf(g, a.Cluster())
			}
		}
	}

	for _, history := range a.histories {
		id := history.id()
		if _, isKnown := known[id.Group]; !isKnown && a.newest.View != nil {
			row, err := a.lastRow(ctx, id)
			if err != nil && !isPieceError(err) {
				return ops.Origins{}, err
			} else if row.Name != "" {
				note(row.in)
			}
		}
		origin := known[id.Group]
		origin.Group, origin.Name, origin.OwnName = id.Group, id.Name, id.Name
		if a.newest.View != nil {
			g, _ := a.newest.FindGroup(id.Group)
			origin.Deleted = isDeleted(a.newest.View, id.Group) || g.Stage() == stage.Deleting
			if g.Name != "" {
				origin.Name = g.Name
			}
		}
		all.Keyspaces = append(all.Keyspaces, origin)
	}
	return all, nil
}

// FindPurged returns what the saved catalogs say of a keyspace of this name that has no data left.
// It is the one of this group, or else the last of this tenant. The result is zero if no catalog
// that can be read has it. It is exported for flotilla's own packages.
func (r *Reader) FindPurged(ctx context.Context, name string, group wire.GroupID, tenant uint64) (Namesake, error) {
	a, err := r.readAccount(ctx, question{need: wholeHistory})
	if err != nil || a.newest.View == nil {
		return Namesake{}, err
	}
	var row savedRow
	if group != 0 {
		row, err = a.lastRow(ctx, records.HistoryID{Name: name, Group: group})
	} else {
		row, err = a.searchTenant(ctx, tenant)
	}
	if err != nil && !isPieceError(err) {
		return Namesake{}, err
	}
	return Namesake{Group: row.ID, Tenant: a.tenantOf(&row), Lineage: row.Lineage}, nil
}

// searchTenant returns the newest saved row of a tenant, or the zero row.
func (a *account) searchTenant(ctx context.Context, tenant uint64) (savedRow, error) {
	catalogs := a.usableCatalogs()
	for i, stored := range slices.Backward(catalogs) {
		if !mayPrecedeDeletion(catalogs, i) {
			continue
		}
		c, err := a.readOlderCatalog(ctx, stored)
		if isPieceError(err) {
			continue
		} else if err != nil {
			return savedRow{}, err
		}
		for g := range c.Live() {
			if g.Name != "" && g.TenantID(a.Cluster()) == tenant {
				return savedRow{Group: *g, in: c}, nil
			}
		}
		if c.Level() < level.Version10 {
			break // No earlier row has a lineage.
		}
	}
	return savedRow{}, nil
}
