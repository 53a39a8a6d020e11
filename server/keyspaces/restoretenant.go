package keyspaces

import (
	"fmt"
	"io"

	"flotilla"
	"flotilla/catalog"
	"flotilla/mvcc/etcdfile"
	"flotilla/raft/wire"
)

// The clients of a name read whatever is restored under it. So a restore in place takes only data
// of the live keyspace's tenant. The catalog does the same for a name that is free and reserved.

// takesTenantFromFile reports whether the input of a restore may say whose it is. An import always
// makes a new tenant.
func takesTenantFromFile(o flotilla.RestoreOptions) bool { return o.Replace && !o.State }

// withTenantOfFile returns o with the tenant that the snapshot of etcd in r names, and a reader of
// all of r.
func withTenantOfFile(o flotilla.RestoreOptions, r io.Reader) (flotilla.RestoreOptions, io.Reader, error) {
	origin, whole, err := etcdfile.PeekOrigin(r)
	o.Provenance = new(origin.Describe(o.FullProvenance()))
	return o, whole, fileError(err)
}

// checkTenant refuses to replace the keyspace live, which is 0 for none, by data that is not known
// to be its tenant's.
//
// A state never names its tenant. Its caller has taken it from a backup or an archive, which do,
// and is refused only if it names another one.
func checkTenant(o flotilla.RestoreOptions, v *catalog.View, live flotilla.GroupID) error {
	saved := o.FullProvenance()
	if live == 0 || saved.OtherTenant || (o.State && saved.Tenant == 0) {
		return nil
	}
	g, _ := v.FindGroup(live)
	own := g.Provenance(v.Identity.ClusterID)
	if saved.Tenant == own.Tenant || saved.Lineage == own.Lineage {
		return nil
	}

	why := "they are another tenant's"
	if saved.Tenant == 0 {
		why = "the file names no tenant"
	}
	return &wire.Error{Code: wire.CodeUnsafe, Detail: fmt.Sprintf(
		"the clients of keyspace %s would read the saved keys, and %s: restore under another name with --as NEW, "+
			"or add --other-tenant if those clients are to have the keys", g.Name, why)}
}
