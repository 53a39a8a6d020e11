package certauth

import (
	"fmt"
	"sort"
	"strconv"
	"strings"

	"flotilla/catalog"
)

// This file stores two kinds of facts in the catalog: bindings, and the names of deleted keyspaces.
// A binding says which keyspace the clients of a CA reach if they name none (see Binding). That
// keyspace is called the CA's home.
//
// The stored format of the catalog has no place for bindings, so each is disguised as the
// revocation of a certificate that does not exist. Its kind is RevokedForeign, which is meant for
// certificates from CAs other than the cluster's. Such a revocation is called a record here. Its
// fields are used as follows (internal/format/FORMAT.md has the layout):
//   - Name is the record's key, followed by the record's version.
//   - Note is the home.
//   - Until is the binding's rank. If a certificate's chain has several bound CAs, the rank decides
//     which binding applies.
//   - At is the version of the topology at which the record was written, or 0 (see writtenAt).
//
// A revocation cannot be changed. So a binding is replaced by writing a record with the next
// version, and the highest version counts. If two nodes write the same version at the same time,
// the first in the log wins, because the catalog keeps the first Note when a name is revoked twice.

// The name of a record consists of hexadecimal digits. It has one of these prefixes, then a hash
// that identifies the CA or the keyspace's name, and then 16 digits for the version, which begin at
// offset versionOffset. The prefix and the hash together are the record's key.
const (
	caPrefix      = "62696e64696e673a" // "binding:"
	deletedPrefix = "64656c657465643a" // "deleted:"
	versionOffset = 48
)

// IsRecord reports whether r is one of this package's records, and not a real revocation.
func IsRecord(r catalog.Revocation) bool {
	return r.Kind == catalog.RevokedForeign &&
		(strings.HasPrefix(r.Name, caPrefix) || strings.HasPrefix(r.Name, deletedPrefix))
}

// records returns the records whose names begin with prefix, sorted by name. The slice is part of
// the view.
func records(v *catalog.View, prefix string) []catalog.Revocation {
	// The list is sorted by kind and name, and the kind RevokedForeign comes first.
	all := v.ClusterAccess().Revoked
	from := func(name string) int {
		return sort.Search(len(all), func(i int) bool {
			return all[i].Kind != catalog.RevokedForeign || all[i].Name >= name
		})
	}
	return all[from(prefix):from(prefix+"g")] // g sorts after every hexadecimal digit
}

// Find returns the stored binding of a CA.
func Find(v *catalog.View, id ID) (_ Binding, found bool) { return findByKey(v, caPrefix+string(id)) }

// findByKey returns the binding in the newest record with this key.
func findByKey(v *catalog.View, key string) (_ Binding, found bool) {
	all := records(v, key)
	if len(all) == 0 {
		return Binding{}, false
	}
	r := all[len(all)-1]
	version, err := strconv.ParseUint(r.Name[versionOffset:], 16, 64)
	return Binding{home: r.Note, rank: r.Until, version: version}, err == nil
}

// store returns the changes that write the next version of b under key, and then delete the earlier
// versions. Because of that order, a binding exists at every moment.
func store(v *catalog.View, key string, b Binding) []catalog.Change {
	r := nextRecord(key, b)
	r.At = v.Topology.Version
	return append([]catalog.Change{catalog.Revoke{Revocation: r}}, drop(records(v, key))...)
}

// writtenAt returns the version of the topology at which the record r of v was written, or 0 if
// that is unknown. The rank does not order records by their age: it falls with each move, and is
// the same for all inherited bindings.
func writtenAt(v *catalog.View, r catalog.Revocation) uint64 {
	// A record that a restore has repeated has a time in At, which is above every version.
	if r.At != 0 && r.At <= v.Topology.Version {
		return r.At
	}
	// Without At, the rank is all there is. It differs from inheritedRank by the version.
	return max(r.Until, inheritedRank) - min(r.Until, inheritedRank)
}

// nextRecord returns the record that stores b under key, with the version after that of b.
func nextRecord(key string, b Binding) catalog.Revocation {
	return catalog.Revocation{
		Kind:  catalog.RevokedForeign,
		Name:  fmt.Sprintf("%s%016x", key, b.version+1),
		Until: b.rank,
		Note:  b.home,
	}
}

// drop returns the changes that delete these records from the catalog.
func drop(all []catalog.Revocation) (changes []catalog.Change) {
	for _, r := range all {
		changes = append(changes, catalog.Unrevoke{Kind: r.Kind, Name: r.Name})
	}
	return changes
}

// deletedKey returns the key of the record that remembers a deleted keyspace's name. That record is
// stored like a binding. Its field home holds the name, or "" once the operator has told the
// cluster to forget the name.
func deletedKey(name string) string { return deletedPrefix + string(hash([]byte(name))) }

// IsKeyspaceName reports whether a keyspace has this name, or is known to have had it. A record
// about the name takes precedence over WasDeleted, so that the operator can have a name forgotten.
func IsKeyspaceName(v *catalog.View, name string) bool {
	if _, exists := v.Keyspace(name); exists {
		return true
	}
	if b, found := findByKey(v, deletedKey(name)); found {
		return b.home != ""
	}
	return WasDeleted(v, name)
}

// WasDeleted reports whether the catalog remembers deleting a keyspace with this name. Call it only
// for a name that no keyspace has now.
func WasDeleted(v *catalog.View, name string) bool {
	// HadTenant reports a deletion until the keyspace's certificates are revoked. After that, the
	// revocation has the name. A reservation ends earlier, but there is room for more of them.
	_, revoked := v.FindRevocation(catalog.RevokedKeyspace, name)
	return revoked || v.HadTenant(name) || v.Reservation(name).State == catalog.NameReserved
}
