package linkwire

import "flotilla/mvcc/mvccwire"

// identityField is the field of etcd's StatusResponse that holds an Identity. etcd has no field of
// that number.
const identityField = 1006

// The fields of an Identity.
const (
	identityTenant = iota + 1
	identitySource
	identityAttempt
	identityFinal
	identityAuthRevision
	identityRetired
)

// Identity is what a source keyspace tells a link about itself, in an extra field of its status.
// etcd, and a keyspace of version 0.4, send none, which reads as the zero Identity.
type Identity struct {
	// Tenant is its tenant id, which a restore does not change.
	Tenant uint64
	// Source is the tenant id of the source that it follows, or 0 if it takes writes of its own.
	Source uint64
	// Attempt, Final and AuthRevision are those of its Link, from the switch until the link ends.
	Attempt      uint64
	Final        int64
	AuthRevision uint64
	// Retired says that a restore has replaced the keyspace, and that the answering node does not
	// know the replacement yet.
	Retired bool
}

// Append appends i as a field of etcd's StatusResponse.
func (i Identity) Append(b []byte) []byte {
	fields := appendInts(nil, []int64{
		identityTenant:       int64(i.Tenant),
		identitySource:       int64(i.Source),
		identityAttempt:      int64(i.Attempt),
		identityFinal:        i.Final,
		identityAuthRevision: int64(i.AuthRevision),
	})
	return mvccwire.AppendBytes(b, identityField, mvccwire.AppendBool(fields, identityRetired, i.Retired))
}

// ReadIdentity returns the Identity among the fields of a StatusResponse. It is zero if there is
// none, or if it is malformed.
func ReadIdentity(fields []byte) Identity {
	for f := (mvccwire.Fields{Rest: fields}); f.Next(); {
		n := [identityRetired + 1]int64{}
		if f.Number == identityField && mvccwire.Decode(f.Bytes, n[:], nil) == nil {
			return Identity{
				Tenant:       uint64(n[identityTenant]),
				Source:       uint64(n[identitySource]),
				Attempt:      uint64(n[identityAttempt]),
				Final:        n[identityFinal],
				AuthRevision: uint64(n[identityAuthRevision]),
				Retired:      n[identityRetired] != 0,
			}
		}
	}
	return Identity{}
}
