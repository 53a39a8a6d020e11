package ops

import (
	"flotilla/catalog"
	"flotilla/raft/wire"
)

// A command asks its question about the keyspace that has a name now, and the answer may take days.
// By then the name may be another tenant's. So the tenant id that the operator has seen travels
// with the name (server/keyspaces/DESIGN.md#confirmed-tenants): in the command's client, in each
// request that changes something, and in the Admin that serves that request at the node. A lookup
// of the name there refuses any other tenant.

// Seen says which tenant had a keyspace's name when the operator looked. It sets no condition if
// Tenant is 0.
type Seen struct {
	Name   string
	Tenant uint64
}

// TenantOf returns the only tenant that may have name, or 0 if any may.
func (s Seen) TenantOf(name string) uint64 {
	if name != s.Name {
		return 0
	}
	return s.Tenant
}

// Check fails if owner, the group that has name in v, is another tenant's than s allows.
func (s Seen) Check(v *catalog.View, name string, owner wire.GroupID) error {
	if tenant := s.TenantOf(name); tenant == 0 || tenant == v.TenantOf(owner) {
		return nil
	}
	return &wire.Error{
		Code:   wire.CodeConflict,
		Group:  owner,
		Detail: "the name has passed to another keyspace since the command began: look at " + name,
	}
}
