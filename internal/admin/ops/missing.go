package ops

import (
	"math"

	"flotilla/catalog"
)

// NoteMissing records which properties a restore has not brought back, so that `flotilla status`
// reports them. A property is something that an operator has configured, such as the backup.
var NoteMissing = NewCommand[MissingRequest, None](Op{
	Name:   "keyspace missing",
	Action: "record what is missing of keyspace",
	Rights: Admins,
	Retry:  Idempotent,
	Audit:  LogChange,
	Traits: Bookkeeping,
})

// MissingRequest has the arguments of steward.Admin.NoteMissing. Keyspace is empty for the
// properties of the cluster. Missing lists the properties to record as missing, and Back names
// those that are not missing any more.
type MissingRequest struct {
	Keyspace string            `max:"text"`
	Missing  []catalog.Missing `max:"properties"`
	Back     []string          `max:"properties"`
}

// SetTenant sets a keyspace's tenant id, which identifies the keyspace across restores. It gives
// the old id back to a keyspace that was restored under a name that no keyspace had at the time.
var SetTenant = NewCommand[TenantRequest, None](Op{
	Name:   "keyspace tenant",
	Action: "set the tenant id of keyspace",
	Rights: Admins,
	Retry:  Idempotent,
	Audit:  LogChange,
})

// TenantRequest has the arguments of steward.Admin.SetTenant.
type TenantRequest struct {
	Keyspace string `max:"text"`
	Tenant   uint64
}

// RepeatRevocation revokes a keyspace's certificates again, as a revocation in a backup did. It
// keeps the time of that revocation, so certificates that were issued since stay valid. Revoke uses
// the present time, and would revoke those too.
var RepeatRevocation = NewCommand[RevocationRequest, None](Op{
	Name:   "cert revoke saved",
	Action: "repeat the revocation of keyspace",
	Rights: Admins,
	Retry:  Idempotent,
	Audit:  LogChange,
})

// RevocationRequest has the fields of a catalog.Revocation of a keyspace's certificates. At is when
// they were revoked, and Until is when they expire, both in Unix seconds.
type RevocationRequest struct {
	Keyspace  string `max:"text"`
	At, Until uint64
}

// RevocationUpToNow returns the request that revokes all certificates of a keyspace so far. It is
// for programs that act by themselves, because unlike Revoke it never lowers an earlier time.
func RevocationUpToNow(keyspace string) RevocationRequest {
	return RevocationRequest{Keyspace: keyspace, At: math.MaxInt64} // the future counts as now
}
