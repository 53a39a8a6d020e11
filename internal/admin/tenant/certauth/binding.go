package certauth

import (
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"slices"

	"flotilla/catalog"
)

const (
	// defaultKeyspace is the name of the default keyspace. It equals DefaultKeyspace of package
	// server/etcd.
	defaultKeyspace = "default"
	// minKeyID is the length from which a certificate's key identifier is trusted to be a hash of
	// its key. Shorter ones are often constants that were copied from a tutorial, so unrelated CAs
	// share them.
	minKeyID = 16
	// inheritedRank is the rank of a CA that has no stored binding, for example because it was
	// trusted under version 0.3. See Binding for bindings and ranks; the lowest rank wins. A CA
	// that is trusted later gets a higher rank, so it yields to the older ones. A CA whose home an
	// operator chooses gets a lower rank, so it wins.
	//
	// A binding is stored in the form of a revocation, and its rank as that record's expiry time,
	// in Unix seconds. As a time, this value is in the year 6325, so the record never expires.
	inheritedRank = 1 << 37
	// noRank is the rank of the zero Binding, which yields to any other.
	noRank = 0
)

// ID identifies a CA by its subject and key, so it stays the same when the CA's certificate is
// renewed.
type ID string

func hash(parts ...[]byte) ID {
	sum := sha256.Sum256(slices.Concat(parts...))
	return ID(hex.EncodeToString(sum[:16]))
}

// IDOf returns the ID of a CA.
func IDOf(ca *x509.Certificate) ID { return hash(ca.RawSubject, keyOf(ca)) }

// IssuerOf returns the ID of the CA that c names as its issuer. If c lacks the identifier of its
// issuer's key, or that is shorter than minKeyID, the result matches no CA.
func IssuerOf(c *x509.Certificate) ID { return hash(c.RawIssuer, c.AuthorityKeyId) }

// keyOf returns what stands for a CA's key in its ID: the key identifier if that is long enough,
// and otherwise the public key itself.
func keyOf(ca *x509.Certificate) []byte {
	if len(ca.SubjectKeyId) >= minKeyID {
		return ca.SubjectKeyId
	}
	return ca.RawSubjectPublicKeyInfo
}

// Binding says to which keyspace the clients of one CA are routed if they name none. That keyspace
// is the CA's "home". It is needed because several keyspaces may trust the same CA.
//
// A client's certificate may have several CAs in its chain, such as a root and an intermediate, and
// they may have different homes. So each binding has a rank, and the binding with the lowest rank
// wins (Merge).
//
// The catalog stores bindings as special entries in its list of revoked certificates (stored.go).
// The zero value has no home, and yields to any other binding.
type Binding struct {
	// home is the keyspace's name, as fitToNote returns it. It is "" if clients have to name a
	// keyspace.
	home string
	// rank decides between the CAs of one certificate. The lowest wins. noRank never wins.
	rank uint64
	// version rises each time that the binding is replaced. It is 0 if the binding is not stored.
	version uint64
}

// Inherited returns the binding of a CA that has none stored, given the keyspaces that trust it. It
// follows the rule of version 0.3: the home is the only such keyspace, or else the default keyspace
// if that is among them.
func Inherited(keyspaces []string) (b Binding) {
	for _, name := range keyspaces {
		b = b.Merge(Binding{home: fitToNote(name), rank: inheritedRank})
	}
	return b
}

// Merge returns the binding of a certificate whose chain has the CAs of both b and other. The lower
// rank wins. If the ranks are equal and the homes differ, the default keyspace wins. If neither
// home is the default keyspace, the result has no home.
func (b Binding) Merge(other Binding) Binding {
	switch {
	case other.rank == noRank:
		return b
	case b.rank == noRank:
		return other
	case b.rank < other.rank:
		return b
	case other.rank < b.rank:
		return other
	}

	// The ranks are equal.
	if other.home == defaultKeyspace {
		return other
	}
	if b.home != other.home && b.home != defaultKeyspace {
		b.home = "" // the clients have to name a keyspace
	}
	return b
}

// HasHome reports whether the binding names a keyspace. That keyspace need not exist, or trust
// the CA.
func (b Binding) HasHome() bool { return b.home != "" }

// LeadsTo reports whether the keyspace of this name is the home.
func (b Binding) LeadsTo(keyspace string) bool {
	return b.home != "" && b.home == fitToNote(keyspace)
}

// fitToNote makes a keyspace's name fit the field Note of a revocation, in which a binding's home
// is stored (see stored.go). The end of a long name is replaced by a hash.
func fitToNote(name string) string {
	if len(name) <= catalog.MaxRevocationNote {
		return name
	}
	end := "~" + string(hash([]byte(name))[:24])
	return name[:catalog.MaxRevocationNote-len(end)] + end
}
