package read

import (
	"cmp"
	"context"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/format/stage"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

// Namesake is a keyspace that used a name. It is exported for flotilla's own packages.
type Namesake struct {
	Group wire.GroupID
	// Tenant is its tenant id, or 0 if no catalog that can be read contains one.
	Tenant uint64
	// Lineage is catalog.Group.Lineage.
	Lineage uint64
	// HasData is false if the backup contains only its row in a catalog, as after a purge.
	HasData bool
}

// IsSameTenant reports whether n and other are known to belong to one tenant. A standby's copy is
// the same tenant as its original.
func (n Namesake) IsSameTenant(other Namesake) bool {
	isSameLineage := cmp.Or(n.Lineage, n.Tenant) == cmp.Or(other.Lineage, other.Tenant)
	return n.Tenant != 0 && (n.Tenant == other.Tenant || isSameLineage)
}

// TakenOver returns the keyspaces whose tenant later came back from another site. all are the
// keyspaces of one name, in order. A restore passes the tenant id on, while a follower gets one of
// its own.
func TakenOver(all []Namesake) (groups []wire.GroupID) {
	for i, n := range all {
		cameBack := func(later Namesake) bool { return later.IsSameTenant(n) && later.Tenant != n.Tenant }
		if slices.ContainsFunc(all[i+1:], cameBack) {
			groups = append(groups, n.Group)
		}
	}
	return groups
}

// Namesakes is like Groups, but also says which tenant owned each keyspace. If the last one of the
// name was deleted and has no data left, it ends with that. Without the decryption key it knows no
// tenants.
func (l *Lister) Namesakes(ctx context.Context, name string) ([]Namesake, error) {
	if err := catalog.CheckKeyspaceName(name); err != nil {
		return nil, err
	}
	a, err := l.reader.ReadAccount(ctx, contents.Question{Names: []string{name}, Need: contents.WholeHistory})
	if err != nil {
		return nil, err
	}

	return namesakesIn(ctx, a, name)
}

// namesakesIn implements Namesakes, for an account of that one name.
func namesakesIn(ctx context.Context, a *contents.Account, name string) (all []Namesake, err error) {
	var last contents.SavedRow
	for _, history := range a.Histories {
		if a.Newest.View != nil {
			last, err = a.LastRow(ctx, history.ID())
		}
		if err != nil && !contents.IsPieceError(err) {
			return nil, err
		}
		all = append(all, Namesake{history.ID().Group, tenantOf(a, &last), last.Lineage, true})
	}

	if last.Name == "" || last.HasNameStill() {
		return all, nil
	}
	purged, err := laterWithoutData(ctx, a, name, &last)
	if purged.Name != "" {
		all = append(all, Namesake{Group: purged.ID, Tenant: tenantOf(a, &purged), Lineage: purged.Lineage})
	}
	return all, err
}

// tenantOf returns the tenant id in a row, or 0. Below level 5 a restore does not pass it on.
func tenantOf(a *contents.Account, row *contents.SavedRow) uint64 {
	if row.Name == "" || !passesTenantIDsOn(row.In.View) {
		return 0
	}
	return row.TenantID(a.Reader.Cluster())
}

// laterWithoutData returns the last deleted keyspace that owned name after the owner last, and has
// no history. Its row is zero if there is none.
func laterWithoutData(
	ctx context.Context,
	a *contents.Account,
	name string,
	last *contents.SavedRow,
) (contents.SavedRow, error) {
	stored := a.ByID()
	lastIn := func(c contents.SavedCatalog) (latest contents.SavedRow) {
		after := last
		for g := range c.Live() {
			// A deletion ends once a catalog contains its row, so the newest may not show that end
			// yet.
			now := a.Newest.StageOf(g.ID)
			isGone := g.OwnName() == name && (now == stage.Deleted || now == stage.Deleting)
			row := contents.SavedRow{Group: *g, In: c}
			if isGone && stored[records.HistoryID{Name: name, Group: g.ID}] == nil && isLaterOwner(&row, after) {
				latest, after = row, &row
			}
		}
		return latest
	}
	if row := lastIn(a.Newest); row.Name != "" {
		return row, nil
	}

	catalogs := a.UsableCatalogs()
	for i := len(catalogs) - 2; i >= 0; i-- {
		if !contents.MayPrecedeDeletion(catalogs, i) {
			continue
		}
		c, err := a.ReadOlderCatalog(ctx, catalogs[i])
		if contents.IsPieceError(err) {
			continue
		} else if err != nil {
			return contents.SavedRow{}, err
		}

		if row := lastIn(c); row.Name != "" {
			return row, nil
		}
		if at := c.StageOf(last.ID); at != stage.Deleted && !at.HasLostName() {
			break // All earlier catalogs have only earlier holders.
		}
	}
	return contents.SavedRow{}, nil
}

// isLaterOwner reports whether r owned its name after other. Without ranks the ids must do.
func isLaterOwner(r, other *contents.SavedRow) bool {
	return cmp.Or(cmp.Compare(r.Rank(), other.Rank()), cmp.Compare(r.ID, other.ID)) > 0
}
