package link

import (
	"cmp"
	"context"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/inside"
)

// A follower has the data of its source's tenant, so it gets a name only as that tenant would
// (catalog/DESIGN.md#reserved-names). The source reports its lineage, which all copies of a tenant
// share. etcd reports none, and counts as a new tenant.

// lineageOf returns the lineage of a source, or 0 for etcd.
func lineageOf(source linkwire.Identity) uint64 { return cmp.Or(source.Lineage, source.Tenant) }

// provenanceOf returns the provenance of a follower of source that is to be called name.
func (m *Manager) provenanceOf(ctx context.Context, name string, source linkwire.Identity) catalog.Provenance {
	p := catalog.Provenance{Tenant: source.Tenant, Lineage: lineageOf(source), Follows: true}
	p.CopyOf = source.CopyOf[:min(len(source.CopyOf), catalog.MaxCopySources)]
	view := m.host.View()
	if source.Tenant == 0 || view.Admits(view.Reservation(name), p) {
		return p
	}
	// A copy that has lost the name below upgrade level 10 has no lineage. Its link still shows
	// whose copy it was. If that cannot be read, the name stays reserved.
	if last, found := view.LastOwner(name); found && last.Lineage == 0 {
		l, _, err := m.node.ReadLink(ctx, last.ID)
		p.OtherTenant = err == nil && l.State != linkwire.None && PinsTenant(l, source.Tenant)
	}
	return p
}

// MayFollow reports whether the reservation of name, which is free, admits a follower of source.
func (m *Manager) MayFollow(ctx context.Context, name string, source linkwire.Identity) bool {
	p := m.provenanceOf(ctx, name, source)
	p.Restores = true // Only a declaration asks, and no host name keeps its copies out.
	return inside.Admin(m.host).CheckName(name, p) == nil
}

// checkSameTenant fails if source is known to be another tenant than the keyspace id, which a
// follower of source is to replace. pinned is the tenant id of the source that id follows, or 0.
func (m *Manager) checkSameTenant(id flotilla.GroupID, pinned uint64, source linkwire.Identity) error {
	view := m.host.View()
	g, _ := view.FindGroup(id)
	lineage := lineageOf(source)
	if lineage == 0 || lineage == g.LineageID(view.Identity.ClusterID) || pinned == lineage || pinned == source.Tenant {
		return nil
	}
	return &flotilla.Error{
		Code:  flotilla.CodeUnsafe,
		Cause: flotilla.ErrNameReserved,
		Detail: "the source belongs to a different tenant than " +
			"keyspace " + g.Name + ", whose clients would reach its data: " +
			"follow it under another name, or first run `flotilla keyspace set-aside " + g.Name + "` and then " +
			certauth.ReuseAdvice(g.Name),
	}
}
