package catalog

import (
	"cmp"
	"fmt"
	"slices"

	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// Provenance says whose data a keyspace begins with. The command that gives the keyspace its name
// carries it. The catalog decides by it whether the keyspace may have a name that is reserved, and
// records it in the keyspace's row (DESIGN.md#reserved-names). The zero Provenance is that of a new
// tenant, whose data is empty or comes from a file of etcd. A command may have any other from
// upgrade level 10 on.
//
// It is exported for flotilla's own packages.
type Provenance struct {
	// Tenant, Lineage and CopyOf are those of the keyspace from which the data comes. Lineage is
	// not 0 if Tenant is not. CopyOf also has unknownSource if that keyspace is untraced.
	Tenant, Lineage uint64
	CopyOf          []uint64 `max:"copies"`
	// NameOwner identifies that keyspace's cluster and name (ownerTag). LastBelow, unless it is 0,
	// says that no group there with a lower id has had the name after this tenant. They are the
	// evidence for a Reservation that does not know its tenant.
	NameOwner uint64
	LastBelow wire.GroupID
	// Follows says that the keyspace follows the one from which its data comes.
	Follows bool
	// Restores says that an operator restores the data from a backup or a file.
	Restores bool
	// OtherTenant takes a name although it is reserved for another tenant.
	OtherTenant bool
}

// unknownSource stands in Provenance.CopyOf for data of unknown origin. So that mark goes wherever
// the sources go, as into an export or through the backup. Tenant ids are odd, so it is none.
const unknownSource = 2

// Provenance returns the provenance of a keyspace that begins with the data of g, which belongs to
// the given cluster. It is exported for flotilla's own packages.
func (g *Group) Provenance(cluster wire.ClusterID) Provenance {
	sources := g.CopyOf
	if g.UntracedAt != 0 {
		sources = Provenance{Tenant: unknownSource}.Sources(sources, 0)
	}
	return Provenance{
		Tenant:    g.TenantID(cluster),
		Lineage:   g.LineageID(cluster),
		CopyOf:    sources,
		NameOwner: ownerTag(cluster, g.OwnName()),
	}
}

// ownerTag shortens a cluster's id and a name to a number. A record with the id itself would never
// count as zero, and so would be sent to nodes that cannot read it.
func ownerTag(cluster wire.ClusterID, name string) uint64 {
	return hashedID(append(cluster[:], name...))
}

// ProvenanceOfCopy returns the provenance of a copy of the keyspace id that is to be called name.
// It is exported for flotilla's own packages.
func (s *View) ProvenanceOfCopy(id wire.GroupID, name string) Provenance {
	g, _ := s.FindGroup(id)
	p := g.Provenance(s.Identity.ClusterID)
	if g.FormerName == name {
		p.LastBelow = id + 1
	}
	return p
}

// IsZero reports whether p is the provenance of a new tenant.
func (p Provenance) IsZero() bool { return p.equal(Provenance{}) }

func (p Provenance) equal(o Provenance) bool {
	return p.Tenant == o.Tenant &&
		p.Lineage == o.Lineage &&
		slices.Equal(p.CopyOf, o.CopyOf) &&
		p.NameOwner == o.NameOwner &&
		p.LastBelow == o.LastBelow &&
		p.Follows == o.Follows &&
		p.Restores == o.Restores &&
		p.OtherTenant == o.OtherTenant
}

// LineageID returns the id by which g is known as the same tenant in all clusters.
//
// A follower has a tenant id of its own, because links tell keyspaces apart by those ids. But it
// serves the clients of its source, so it shares the source's lineage. The lineage of any other
// keyspace is its tenant id.
func (g *Group) LineageID(cluster wire.ClusterID) uint64 {
	return cmp.Or(g.Lineage, g.TenantID(cluster))
}

// recordProvenance notes in the row g, whose tenant id is final, that the keyspace has the data of
// p.
func (s *pendingView) recordProvenance(g *Group, p Provenance) {
	if !s.reservesNames() || p.Tenant == 0 {
		return
	}
	// The row may have learned its lineage after the data was saved.
	if p.Follows || (p.Tenant == g.Tenant && g.Lineage == 0) {
		g.Lineage = p.Lineage
	}
	if s.Level() >= level.Version11 && slices.Contains(p.CopyOf, unknownSource) {
		p.CopyOf = without(p.CopyOf, func(tenant uint64) bool { return tenant == unknownSource })
		g.UntracedAt = max(g.UntracedAt, cmp.Or(s.untracedAt(p.Tenant), g.ID))
	}
	g.CopyOf = p.Sources(g.CopyOf, g.Tenant)
}

// untracedAt returns the highest UntracedAt among the keyspaces of a tenant, or 0 if they are gone.
func (s *View) untracedAt(tenant uint64) (at wire.GroupID) {
	for g := range s.Live() {
		if g.UntracedAt > at && g.TenantID(s.Identity.ClusterID) == tenant {
			at = g.UntracedAt
		}
	}
	return at
}

// IsUntraced reports whether data with this provenance may be any tenant's, like that of a file
// which names none. It is exported for flotilla's own packages.
func (p Provenance) IsUntraced() bool { return p.Tenant == 0 && !p.Follows }

// markUntraced notes in the row g that its group has brought in data of unknown origin. It reports
// false for a group that is no keyspace, and below upgrade level 11.
func (s *pendingView) markUntraced(g *Group) bool {
	if g.Name == "" || s.Level() < level.Version11 {
		return false
	}
	g.UntracedAt = g.ID
	return true
}

// Sources returns Group.CopyOf for a keyspace of the tenant own that has the sources earlier, and
// gets the data of p. It is exported for flotilla's own packages.
func (p Provenance) Sources(earlier []uint64, own uint64) []uint64 {
	sources := slices.Clone(earlier)
	for _, tenant := range slices.Concat(p.CopyOf, []uint64{p.Lineage, p.Tenant}) {
		if tenant != 0 && tenant != own && !slices.Contains(sources, tenant) {
			sources = append(sources, tenant)
		}
	}
	// In a long chain of copies, the first source is the one that a purge most likely asks for.
	if excess := len(sources) - MaxCopySources; excess > 0 {
		sources = slices.Delete(sources, 1, 1+excess)
	}
	return sources
}

// validProvenance checks that only keyspaces record a provenance, and only from upgrade level 10
// on.
func validProvenance(s *View) error {
	for i := range s.Groups {
		g := &s.Groups[i]
		if (g.Lineage != 0 || len(g.CopyOf) > 0) && (g.Name == "" || s.Level() < level.Version10) {
			return fmt.Errorf("group %d has a lineage or sources, but is no keyspace at level 10", g.ID)
		}
		if g.UntracedAt != 0 && (g.Name == "" || s.Level() < level.Version11) {
			return fmt.Errorf("group %d has data of unknown origin, but is no keyspace at level 11", g.ID)
		}
	}
	return nil
}
