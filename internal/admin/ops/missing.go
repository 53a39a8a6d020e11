package ops

import (
	"flotilla/catalog"
	"flotilla/internal/format/level"
)

// NoteMissing records what a restore has not brought back, so that status reports it.
var NoteMissing = NewCommand[MissingRequest, None](Op{
	Name:   "keyspace missing",
	Action: "record what is missing of keyspace",
	Level:  level.Version05,
	Rights: Admins,
	Retry:  Idempotent,
	Audit:  LogChange,
})

// MissingRequest has the arguments of steward.Admin.NoteMissing.
type MissingRequest struct {
	Keyspace string            `max:"text"`
	Missing  []catalog.Missing `max:"properties"`
	Back     []string          `max:"properties"`
}

// SetTenant gives a keyspace that was restored under a free name the tenant id that it had.
var SetTenant = NewCommand[TenantRequest, None](Op{
	Name:   "keyspace tenant",
	Action: "set the tenant id of keyspace",
	Level:  level.Version05,
	Rights: Admins,
	Retry:  Idempotent,
	Audit:  LogChange,
})

// TenantRequest has the arguments of steward.Admin.SetTenant.
type TenantRequest struct {
	Keyspace string `max:"text"`
	Tenant   uint64
}

// RepeatRevocation repeats a saved revocation of a keyspace's certificates, with its original time.
// Revoke would also revoke the certificates that were issued since.
var RepeatRevocation = NewCommand[RevocationRequest, None](Op{
	Name:   "cert revoke saved",
	Action: "repeat the revocation of keyspace",
	Level:  level.Tenants,
	Rights: Admins,
	Retry:  Idempotent,
	Audit:  LogChange,
})

// RevocationRequest has the fields of a catalog.Revocation of the kind keyspace.
type RevocationRequest struct {
	Keyspace  string `max:"text"`
	At, Until uint64
}
