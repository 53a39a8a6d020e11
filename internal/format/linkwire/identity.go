package linkwire

import (
	"encoding/binary"

	"flotilla/internal/format/mvccwire"
)

// identityField is the field of etcd's StatusResponse that holds an Identity. etcd has no field of
// that number.
const identityField = 1006

// These are the protobuf field numbers of an encoded Identity.
const (
	identityTenant = iota + 1
	identitySource
	identityAttempt
	identityFinal
	identityAuthRevision
	identityRetired
	identityLineage
	identityCopyOf
)

// Identity is what a keyspace says about itself to another keyspace that follows it, that is,
// copies its changes through a link. It travels in an extra field of the answer to etcd's call
// Status. etcd, and a keyspace of version 0.4, send none, which reads as the zero Identity.
//
// All fields describe the keyspace that answers. That keyspace may have a link to a source of its
// own.
type Identity struct {
	// Tenant is the keyspace's tenant id, which a restore does not change.
	Tenant uint64
	// Source is the tenant id of the source that the keyspace follows, or that source's cluster id
	// if no tenant id is known. It is 0 if the keyspace takes writes of its own.
	Source uint64
	// Attempt, Final and AuthRevision describe the switch by which the keyspace has taken over from
	// its own source. They are copied from its Link, and are 0 before the switch and after the link
	// has ended. Attempt is the id of the attempt to switch. Final is the last revision taken from
	// the source. AuthRevision is the revision at which the source's users and roles were copied.
	Attempt      uint64
	Final        int64
	AuthRevision uint64
	// Retired says that a restore has replaced the keyspace, and that the answering node does not
	// know the replacement yet.
	Retired bool
	// Lineage is catalog.Group.Lineage. It is 0 if the tenant id stands for it.
	Lineage uint64
	// CopyOf is catalog.Group.CopyOf.
	CopyOf []uint64
}

// Append appends i as a field of etcd's StatusResponse.
func (i Identity) Append(b []byte) []byte {
	fields := appendInts(nil, []int64{
		identityTenant:       int64(i.Tenant),
		identitySource:       int64(i.Source),
		identityAttempt:      int64(i.Attempt),
		identityFinal:        i.Final,
		identityAuthRevision: int64(i.AuthRevision),
		identityLineage:      int64(i.Lineage),
	})
	var copyOf []byte
	for _, tenant := range i.CopyOf {
		copyOf = binary.LittleEndian.AppendUint64(copyOf, tenant)
	}
	if len(copyOf) > 0 {
		fields = mvccwire.AppendBytes(fields, identityCopyOf, copyOf)
	}
	return mvccwire.AppendBytes(b, identityField, mvccwire.AppendBool(fields, identityRetired, i.Retired))
}

// ReadIdentity returns the Identity among the fields of a StatusResponse. It is zero if there is
// none, or if it is malformed.
func ReadIdentity(fields []byte) Identity {
	for f := (mvccwire.Fields{Rest: fields}); f.Next(); {
		n, blobs := [identityLineage + 1]int64{}, [identityCopyOf + 1][]byte{}
		if f.Number == identityField && mvccwire.Decode(f.Bytes, n[:], blobs[:]) == nil {
			var copyOf []uint64
			for rest := blobs[identityCopyOf]; len(rest) >= 8; rest = rest[8:] {
				copyOf = append(copyOf, binary.LittleEndian.Uint64(rest))
			}
			return Identity{
				Tenant:       uint64(n[identityTenant]),
				Source:       uint64(n[identitySource]),
				Attempt:      uint64(n[identityAttempt]),
				Final:        n[identityFinal],
				AuthRevision: uint64(n[identityAuthRevision]),
				Retired:      n[identityRetired] != 0,
				Lineage:      uint64(n[identityLineage]),
				CopyOf:       copyOf,
			}
		}
	}
	return Identity{}
}
