package catalog

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"

	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// A keyspace can follow a source, which it finds by name and address. The follower must notice if
// that name and address come to mean a different keyspace. Neither the group id nor the cluster id
// can tell it that: a restore gives a keyspace another group, and a restored cluster has another
// id. So each keyspace has a tenant id, which stays the same through both kinds of restore
// (server/link/DESIGN.md#following-a-source).
//
// The id is stored in Group.Tenant. Only keyspaces have one, and a group is a keyspace if its Name
// is not empty. The id may be stored only once the cluster has reached upgrade level 5
// (level.Version05), which means that all nodes understand the formats of version 0.5.

// EtcdClusterID returns the cluster id that a keyspace reports to etcd's clients. The keyspace is
// identified by its cluster and by the id of its group.
func EtcdClusterID(cluster wire.ClusterID, id wire.GroupID) uint64 {
	return hashedID(binary.BigEndian.AppendUint64(cluster[:], uint64(id)))
}

// hashedID derives an id from b. It sets the lowest bit, so that the result is never 0.
func hashedID(b []byte) uint64 {
	sum := sha256.Sum256(b)
	return binary.BigEndian.Uint64(sum[:]) | 1
}

// TenantID returns the tenant id of the keyspace g, which belongs to the given cluster. A keyspace
// that was created below upgrade level 5 has no stored id. TenantID then returns its EtcdClusterID,
// because followers that run version 0.4 have recorded that id for their source.
func (g *Group) TenantID(cluster wire.ClusterID) uint64 {
	return cmp.Or(g.Tenant, EtcdClusterID(cluster, g.ID))
}

// TenantOf returns the tenant id of the keyspace whose group is id, in this node's cluster.
func (s *View) TenantOf(id wire.GroupID) uint64 {
	g, _ := s.FindGroup(id)
	return g.TenantID(s.Identity.ClusterID)
}

// newTenant returns the value of Group.Tenant for the new group g. It returns 0 if g is not a
// keyspace, or if the cluster is below upgrade level 5.
//
// The ids of cluster and group would not make the result unique: a cluster that is bootstrapped
// again with the same flags has the same id, and gives out the same group ids. So the result
// depends on the nodes' generations, the random numbers that identify their data directories.
func (s *View) newTenant(g *Group) uint64 {
	if g.Name == "" || s.Level() < level.Version05 {
		return 0
	}
	b := binary.BigEndian.AppendUint64(nil, uint64(g.ID))
	for _, n := range s.Topology.Nodes {
		b = binary.BigEndian.AppendUint64(b, uint64(n.Generation))
	}
	return hashedID(b)
}

// TenantOfImport returns the tenant id that the keyspace i gets if its import ends now, or 0 below
// upgrade level 5. It is exported for flotilla's own packages.
func (s *View) TenantOfImport(i *Import) uint64 {
	return cmp.Or(s.ReturningTenant(s.Reservation(i.Name), i.Provenance), s.newTenant(&Group{ID: i.ID, Name: i.Name}))
}

// ReturningTenant returns the tenant id that a keyspace of the provenance p keeps, because r
// reserves the name for it. It returns 0 if the keyspace gets an id of its own. It is exported for
// flotilla's own packages.
func (s *View) ReturningTenant(r Reservation, p Provenance) uint64 {
	if p.Follows || !s.Returns(r, p) {
		return 0
	}
	return p.Tenant
}

// SetTenant is the catalog command that sets the tenant id of the keyspace whose group is ID.
// Tenant must not be 0. The Value of its Result is the version of the topology, or ID after a
// refusal.
type SetTenant struct {
	ID     wire.GroupID
	Tenant uint64
	// Lineage, unless it is 0, becomes Group.Lineage. It needs upgrade level 10.
	Lineage uint64 `record:",optional"`
}

// Append implements Change.
func (c SetTenant) Append(dst []byte) []byte { return appendChange(dst, kindSetTenant, &c) }

func (c SetTenant) apply(s *pendingView, _ wire.Term) Result {
	g, _ := s.FindGroup(c.ID)
	lineage := cmp.Or(c.Lineage, g.Lineage)
	switch {
	case g.Name == "":
		return Result{RefusedUnknown, uint64(c.ID)}
	case c.Tenant == 0 || s.Level() < level.Version05 || (c.Lineage != 0 && !s.reservesNames()):
		return Result{RefusedInvalid, uint64(c.ID)}
	case g.Tenant == c.Tenant && g.Lineage == lineage:
		return Result{Unchanged, s.Topology.Version}
	}
	g.Tenant, g.Lineage = c.Tenant, lineage
	s.putGroup(g)
	return Result{Done, s.Topology.Version}
}

// validTenants returns an error if a group has a tenant id that it is not allowed to have.
func validTenants(s *View) error {
	for i := range s.Groups {
		if g := &s.Groups[i]; g.Tenant != 0 && (g.Name == "" || s.Level() < level.Version05) {
			return fmt.Errorf("group %d has a tenant id, but is no keyspace of a cluster at level 5", g.ID)
		}
	}
	return nil
}
