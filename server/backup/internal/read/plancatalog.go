package read

import (
	"context"
	"fmt"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

// findCatalog sets p.Catalog to the catalog of the moment. The access rules, which say which
// certificates and CAs ("trust") are accepted, are not rolled back with the catalog. So a
// certificate that was revoked since, or a CA that is no longer trusted, stays refused.
func (p *Plan) findCatalog(ctx context.Context) error {
	if p.Account.NoCatalog != nil {
		return p.Account.NoCatalog
	}
	catalogs, newest := p.Account.Catalogs, p.Account.Newest
	// The diffs of an unusable anchor all have its fault.
	for _, fault := range slices.Compact(slices.Clone(p.Account.Skipped)) {
		p.addFault(
			wholeCluster,
			fmt.Errorf("keyspaces, trust and revocations date from %s, because a later catalog cannot be used: %w",
				contents.FormatTime(newest.SavedAt), fault),
		)
	}

	p.Catalog = newest
	if p.moment.Time.IsZero() || newest.SavedAt <= p.moment.Time.UnixMilli() {
		return nil
	}

	atMoment, faults, err := p.catalogAt(ctx, catalogs, p.moment.Time)
	if err != nil {
		return err
	}
	p.Catalog = atMoment

	for _, fault := range slices.Compact(faults) {
		p.addFault(wholeCluster, fmt.Errorf("the list of keyspaces dates from %s, "+
			"because a nearer catalog cannot be used: %w",
			contents.FormatTime(p.Catalog.SavedAt), fault))
	}

	revokedThen := certauth.Revocations(slices.Clone(p.Catalog.Revocations()))
	for i := range p.Catalog.Groups {
		p.updateAccess(ctx, &p.Catalog.Groups[i], revokedThen)
	}
	fitAccessToLevel(p.Catalog.View, newest.View)
	// The tenants that came after the moment keep their certificates, so their names are taken.
	for g := range newest.Live() {
		if _, exists := p.Catalog.Keyspace(g.Name); g.Name != "" && !exists {
			p.Catalog.ReserveNameOf(g)
		}
	}
	return nil
}

// catalogAt returns the catalog of the given time. Like LastCatalog, it also returns the errors of
// the snapshots that it had to skip.
//
// That is the last snapshot before the time. But a catalog is saved some seconds after it changed,
// or after an outage of the bucket, so that one may not contain a group that existed by then. The
// next snapshot therefore supplies the groups if it adds some and deletes none. The settings still
// come from the earlier one.
func (p *Plan) catalogAt(
	ctx context.Context,
	snapshots []contents.Piece,
	at time.Time,
) (contents.SavedCatalog, []error, error) {
	// snapshots[i], if it exists, is the first one after the time. If it is missing or unusable,
	// LastCatalog falls back to one from before the time. There is then nothing to choose between,
	// and neither is there if no snapshot precedes the time (i is 0).
	i := contents.CountSavedBy(snapshots, at)
	after, faults, err := p.Account.Reader.LastCatalog(ctx, snapshots[:min(i+1, len(snapshots))])
	if err != nil || i == 0 || after.SavedAt <= at.UnixMilli() {
		return after, faults, err
	}
	before, faults, err := p.Account.Reader.LastCatalog(ctx, snapshots[:i])
	if contents.IsPieceError(err) {
		return after, []error{err}, nil
	} else if err != nil {
		return before, faults, err
	}
	if after.Previous > before.State.Index {
		p.addWarning(wholeCluster, "the settings date from %s, because the next catalogs are no longer in the backup",
			contents.FormatTime(before.SavedAt))
	}
	noneDeleted := contents.DeletionMark(before.View) == contents.DeletionMark(after.View)
	if noneDeleted && hasFurtherGroups(after.View, before.View) {
		for i := range after.Groups {
			if earlier, found := before.FindGroup(after.Groups[i].ID); found {
				after.Groups[i].Settings = earlier.Settings
			}
		}
		return after, faults, nil
	}
	// A catalog that was skipped already explains a gap.
	if lost := p.Account.Reader.CheckNoneLostBetween(before, after); lost != nil && len(faults) == 0 {
		faults = append(faults, lost)
	}
	return before, faults, nil
}

// hasFurtherGroups reports whether later contains a new or renamed group, or routes the keys of kv
// differently.
func hasFurtherGroups(later, earlier *catalog.View) bool {
	for g := range later.Live() {
		if was, found := earlier.FindGroup(g.ID); !found || was.Name != g.Name {
			return true
		}
	}
	return later.Routing.Version != earlier.Routing.Version
}

// updateAccess brings the access rules of g, a group of the moment's catalog, up to date. A group
// that still keeps its name gets its newest rules. A keyspace that was deleted or replaced since
// gets the intersection of its rules at the moment and its tenant's last ones. If it lost its name
// below upgrade level 9, the rules of the keyspace that owns that name now restrict it too.
// revokedThen are the revocations with which the moment's catalog was saved.
func (p *Plan) updateAccess(ctx context.Context, g *catalog.Group, revokedThen certauth.Revocations) {
	now, _ := p.Account.Newest.FindGroup(g.ID)
	keepsName := now.Name == g.Name && !g.Deleted
	if g.ID == wire.MetadataGroup || keepsName {
		g.Access = now.Access
		return
	}
	if !contents.IsPermanentKeyspace(g) {
		return
	}

	id := records.HistoryID{Name: g.Name, Group: g.ID}
	policies := policyFinder{p.Account}
	last, isRecorded, err := policies.lastPolicy(ctx, id)
	if err != nil {
		p.addFault(wholeCluster, fmt.Errorf("the trust of keyspace %s cannot be restored: %w", g.Name, err))
	}
	g.Access = certauth.Restricted(g.Access, last.Access)
	owner, exists := p.Account.Newest.Keyspace(g.Name)
	if !exists {
		// A tenant may have come and gone, or be about to come.
		r := certauth.ReservationOf(p.Account.Newest.View, g.Name)
		isLastOwner := r.Lineage == last.Provenance.Lineage
		if r.State == catalog.NameReserved && r.Lineage == 0 {
			err := policies.checkLastOwner(ctx, id, &last.Provenance)
			isLastOwner = err == nil && last.Provenance.LastBelow != 0
		}
		if r.State == catalog.NameLifted || (r.State == catalog.NameReserved && !isLastOwner) {
			p.revokeNextTenant(g, revokedThen)
		}
		return
	}
	present, _ := p.Account.Newest.FindGroup(owner)
	if !isRecorded {
		g.Access = certauth.Restricted(g.Access, present.Access)
	}
	if passesTenantIDsOn(p.Account.Newest.View) && present.TenantID(p.Account.Reader.Cluster()) != last.Tenant {
		p.revokeNextTenant(g, revokedThen)
	}
}

// revokeNextTenant keeps the certificates of a name's next tenant out of the keyspace g. They can
// be told from its own only if those were revoked after the catalog that contains g, which may be
// much older than the moment. The rules of group 0 must be up to date.
func (p *Plan) revokeNextTenant(g *catalog.Group, revokedThen certauth.Revocations) {
	last, found := p.Account.Newest.FindRevocation(catalog.RevokedKeyspace, g.Name)
	then, _ := revokedThen.Find(catalog.RevokedKeyspace, g.Name)
	if !found || last.At == then.At {
		return
	}
	cluster := &p.Catalog.Groups[wire.MetadataGroup].Access
	cluster.RevokedNames = cluster.RevokedNames.Renewed(g.Name, uint64(time.Now().Unix()))
	p.addWarning(wholeCluster, "the name %s has passed to another tenant since, so all its certificates are revoked: "+
		"issue new ones for the tenant that is restored", g.Name)
}
