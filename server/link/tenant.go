package link

import (
	"cmp"
	"context"
	"math/rand/v2"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/inside"
	"flotilla/server/keyspaces"
	"flotilla/server/link/source"
)

// A link ties a keyspace, the copy, to the source that it follows. It must notice if something else
// has taken the source's place. So it "pins" two ids of that source, which means that it stores
// them and refuses answers with other ids:
//   - etcd's cluster id stands for one history. Every answer of the source has it.
//   - The tenant id exists only if the source is a flotilla keyspace. A restore begins another
//     history with another cluster id, but keeps the tenant id. A keyspace that is deleted and
//     created again gets a new tenant id.
//
// The cluster id is a field of the link. The tenant id is in its leaderState, the part of the link
// in which the keyspace's leaders keep what they have learned about the source.
//
// In a switch, the copy takes over from the source. Each try at that is an attempt, with an id.

// ClusterID returns the cluster id that etcd's clients see for keyspace id.
func ClusterID(view *catalog.View, id flotilla.GroupID) uint64 {
	return catalog.EtcdClusterID(view.Identity.ClusterID, id)
}

// IdentityOf returns the description of keyspace id that other clusters get when they follow it. It
// needs the keyspace's quorum.
//
// If the keyspace follows a source itself, the result names that source. If it has taken over from
// a source and still has that link, the result describes the switch: its Attempt, and the last
// revision (Final) and Auth revision that were copied.
func IdentityOf(ctx context.Context, n *keyspaces.Node, id flotilla.GroupID) (linkwire.Identity, error) {
	l, _, err := n.ReadLink(ctx, id)
	if err != nil {
		return linkwire.Identity{}, err
	}
	view := n.Host().View()
	g, _ := view.FindGroup(id)
	// A keyspace is retired once a restore has replaced it. The catalog then gives it an Until, the
	// time at which it is deleted. Retired is set only if this node's catalog does not show
	// that yet.
	i := linkwire.Identity{
		Tenant:  view.TenantOf(id),
		Lineage: g.Lineage,
		CopyOf:  g.CopyOf,
		Retired: !g.Stage().IsSetAside() && n.Lifecycle().Retired(ctx, id),
	}
	if l.Follows() {
		i.Source = cmp.Or(leaderStateOf(l).Tenant, l.ClusterID)
	} else {
		i.Attempt = l.Attempt
		i.Final = l.Final
		i.AuthRevision = l.AuthRevision
	}
	return i, nil
}

// sameTenant reports whether a keyspace with the tenant id got is a link's source, or has replaced
// that source in a restore. tenant and clusterID are the ids that the link has pinned.
//
// tenant is 0 if the source had no tenant id when the link was made. A keyspace that replaces such
// a source takes the source's cluster id as its tenant id, so got is compared with clusterID then.
func sameTenant(got, tenant, clusterID uint64) bool {
	return got != 0 && got == cmp.Or(tenant, clusterID)
}

// Pins reports whether l is a link to exactly the keyspace with these ids. It is false for a
// keyspace that has only the same tenant id, such as one restored from the source. A tenant id of 0
// on either side is unknown, and is not compared.
func Pins(l linkwire.Link, clusterID, tenant uint64) bool {
	pinned := leaderStateOf(l).Tenant
	return l.ClusterID == clusterID && (pinned == 0 || tenant == 0 || pinned == tenant)
}

// PinsTenant reports whether l is a link to the keyspace with this tenant id, or to one that it has
// replaced in a restore.
func PinsTenant(l linkwire.Link, tenant uint64) bool {
	return sameTenant(tenant, leaderStateOf(l).Tenant, l.ClusterID)
}

// learnTenant pins the tenant id that the source has reported in s. The link lacks that id if
// either side was below upgrade level 5 when the link was made. It also stores the source's
// lineage, which a copy from below upgrade level 10 lacks. The caller must have checked that the
// source's history continues the copy's.
func (r *runner) learnTenant(ctx context.Context, s source.Standing) error {
	if s.Tenant == 0 {
		return nil
	}
	// From now on, the client of the source refuses answers with other ids.
	r.source.Accept(s.ClusterID, s.Tenant)
	if s.Tenant != leaderStateOf(r.link()).Tenant {
		return r.configure(ctx, func(_ *linkwire.Source, n *leaderState) { n.Tenant = s.Tenant })
	}
	return inside.Admin(r.m.host).SetLineage(ctx, r.id, lineageOf(s.Identity))
}

// fenceTag returns the top 31 bits of a tenant id.
//
// In a switch, the copy fences its source by raising an alarm there, which makes the source refuse
// writes. The alarm carries the id of the attempt to switch. That id includes the fenceTag, so the
// alarm shows which tenant has raised it, even after the link has ended. Its 64 bits are:
//
//	bit 63      0, so that the id is positive as an int64
//	bits 62-32  the tenant's fenceTag
//	bits 31-1   random
//	bit 0       1, because the id 0 stands for no attempt
func fenceTag(tenant uint64) uint64 { return tenant >> 33 }

// NewAttemptID returns a random id for an attempt of a keyspace, in the form that fenceTag
// describes.
func NewAttemptID(v *catalog.View, keyspace flotilla.GroupID) uint64 {
	tag := fenceTag(v.TenantOf(keyspace))
	randomOdd := uint64(rand.Uint32()) | 1
	return tag<<32 | randomOdd
}
