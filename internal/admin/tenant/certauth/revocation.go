package certauth

import (
	"cmp"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"time"

	"flotilla/catalog"
	"flotilla/internal/format/record"
	"flotilla/quictransport/pki"
)

// RevocationOf returns the revocation of the certificate c. It sets Until to the certificate's
// expiry, after which the revocation is not needed. It does not set At, the time of the revocation.
//
// A revocation is a record in the catalog that makes all nodes refuse certificates. Its Kind says
// what its Name is: the serial number of a certificate that flotilla has issued, the hash of a
// certificate from a foreign CA, or the name of a keyspace whose certificates are all revoked.
func RevocationOf(c *x509.Certificate) catalog.Revocation {
	r := catalog.Revocation{Until: uint64(max(c.NotAfter.Unix(), 0)), Note: c.Subject.String()}
	r.Kind, r.Name = identify(c)
	// RightsOf succeeds only for flotilla's own certificates. The note then names the node, or the
	// client's rights.
	if name, rights, err := pki.RightsOf(c); err == nil {
		r.Node, r.Note = name.Node, rights.String()
		if name.Role == pki.RoleNode {
			r.Note = "node " + name.Node.String()
		}
	}
	// Cut the note to its limit, and drop a character that the cut has split.
	r.Note = strings.ToValidUTF8(r.Note[:min(len(r.Note), catalog.MaxRevocationNote)], "")
	return r
}

// identify returns the Kind and Name under which c is revoked: the serial number if flotilla issued
// c, and otherwise a hash. The hash leaves out the signature, because the holder could alter that
// into another valid one, and so escape the revocation.
func identify(c *x509.Certificate) (kind, name string) {
	if _, _, err := pki.RightsOf(c); err == nil {
		return catalog.RevokedSerial, c.SerialNumber.Text(16)
	}
	sum := sha256.Sum256(c.RawTBSCertificate)
	return catalog.RevokedForeign, hex.EncodeToString(sum[:])
}

// CheckRevoked returns an error if the catalog view has a revocation that applies to c. The error
// is worded for the certificate's holder. c is nil for a client without a certificate.
func CheckRevoked(view *catalog.View, c *x509.Certificate) error {
	if a := view.ClusterAccess(); c == nil || len(a.Revoked)+len(a.RevokedNames) == 0 {
		return nil
	}
	return checkRevoked(view.FindRevocation, c)
}

// CheckClient is CheckRevoked for the ports of clients. A node's certificate has all rights there,
// so CheckClient also refuses that of a node which has been removed from the cluster.
func CheckClient(view *catalog.View, c *x509.Certificate) error {
	if err := CheckRevoked(view, c); err != nil || c == nil {
		return err
	}
	name, _, err := pki.RightsOf(c)
	if err != nil || name.Role != pki.RoleNode || name.Cluster != view.Identity.ClusterName {
		return nil
	}
	if n, _ := view.Topology.Find(name.Node); n.State == catalog.NodeRemoved {
		return fmt.Errorf("the certificate belongs to node %d, which was removed: use one of `flotilla cert client`",
			name.Node)
	}
	return nil
}

// CountRemoved returns the number of removed nodes. A removal is final, so open connections need
// another CheckClient whenever this number has changed.
func CountRemoved(view *catalog.View) (count int) {
	for _, n := range view.Topology.Nodes {
		if n.State == catalog.NodeRemoved {
			count++
		}
	}
	return count
}

// IsShutOut reports whether nobody needs to renew c, because CheckClient refuses it, or because the
// keyspace that it was used for is deleted. keyspace is empty if there was none.
func IsShutOut(view *catalog.View, keyspace string, c *x509.Certificate) bool {
	if _, exists := view.Keyspace(keyspace); keyspace != "" && !exists {
		return true
	}
	return CheckClient(view, c) != nil
}

// CheckTenant returns an error if c, a certificate for one keyspace, was issued for an earlier or
// later tenant of the name than the present one, or may have been. issuer is the other cluster's CA
// that has issued c, or zero for this cluster.
func CheckTenant(view *catalog.View, c *x509.Certificate, keyspace string, issuer catalog.Issuer) error {
	after := issuer.After
	if issuer.CA == "" {
		after = view.OwnAfter(keyspace)
	}
	if after != 0 && pki.IssuedAt(c).Unix() <= int64(after) {
		return fmt.Errorf("the name %s may have been another tenant's until %s, and the certificate of serial %s is older%s",
			keyspace, date(after), c.SerialNumber.Text(16), cmp.Or(FutureNote(keyspace, after), backdatingNote(c)))
	}
	if issuer.Until != 0 && pki.IssuedAt(c).Unix() > int64(issuer.Until) {
		return fmt.Errorf("the other site has given up the name %s on %s, and its certificate of serial %s is newer: use one of this cluster",
			keyspace, date(issuer.Until), c.SerialNumber.Text(16))
	}
	return nil
}

// RevocationsToRestore returns the revocations that must hold in a cluster into which the keyspace
// name is restored from view. That cluster has no use for the name's OwnAfter, so it becomes a
// revocation again, although that also covers the older certificates of the keyspace's issuers.
func RevocationsToRestore(view *catalog.View, name string) []catalog.Revocation {
	all, after := view.Revocations(), view.OwnAfter(name)
	if r, _ := view.FindRevocation(catalog.RevokedKeyspace, name); r.At >= after {
		return all
	}
	r := catalog.Revocation{Kind: catalog.RevokedKeyspace, Name: name, At: after, Until: after + uint64(pki.CAValidity/time.Second)}
	all = slices.DeleteFunc(slices.Clone(all), func(old catalog.Revocation) bool { return old.Compare(r) == 0 })
	i, _ := slices.BinarySearchFunc(all, r, catalog.Revocation.Compare)
	return slices.Insert(all, i, r)
}

// IsRevoked reports whether a revocation in list applies to c. It is for a client, which has no
// catalog but can fetch the list from a node.
func IsRevoked(list Revocations, c *x509.Certificate) bool {
	return checkRevoked(list.Find, c) != nil
}

// Revocations is a list that is sorted by kind and name, as a node reports it.
type Revocations []catalog.Revocation

// Find returns the revocation of this kind and name.
func (list Revocations) Find(kind, name string) (catalog.Revocation, bool) {
	i, found := slices.BinarySearchFunc(list, catalog.Revocation{Kind: kind, Name: name}, catalog.Revocation.Compare)
	if found {
		return list[i], true
	}
	return catalog.Revocation{}, false
}

func checkRevoked(find func(kind, name string) (catalog.Revocation, bool), c *x509.Certificate) error {
	if r, found := find(identify(c)); found {
		return fmt.Errorf("the certificate of serial %s was revoked on %s", c.SerialNumber.Text(16), date(r.At))
	}
	if _, rights, err := pki.RightsOf(c); err == nil && rights.Keyspace != "" {
		// Revoking a keyspace revokes all certificates that were issued for it until then.
		r, found := find(catalog.RevokedKeyspace, rights.Keyspace)
		if found && pki.IssuedAt(c).Unix() <= int64(r.At) {
			return fmt.Errorf("the certificates of keyspace %s were revoked on %s, and the certificate with serial %s is older%s",
				r.Name, date(r.At), c.SerialNumber.Text(16), cmp.Or(FutureNote(r.Name, r.At), backdatingNote(c)))
		}
	}
	return nil
}

// ordinarySkew is by how many seconds clocks may differ before one counts as wrong.
const ordinarySkew = 5

// IsFuture reports whether the Unix time at is further ahead of now than clocks ordinarily differ.
func IsFuture(at uint64, now time.Time) bool { return int64(at) > now.Unix()+ordinarySkew }

// FutureNote ends a refusal with the way out, if the certificates of keyspace are revoked up to a
// time in the future. Otherwise it is empty.
func FutureNote(keyspace string, at uint64) string {
	if !IsFuture(at, time.Now()) {
		return ""
	}
	return fmt.Sprintf("; the time of the revocation lies in the future, which `flotilla cert revoke keyspace:%s` corrects",
		keyspace)
}

// backdatingNote explains why a certificate of another CA may count as older than it is. It is
// empty if the time at which c was issued is known.
func backdatingNote(c *x509.Certificate) string {
	if pki.IssuedAt(c).After(c.NotBefore) {
		return ""
	}
	return fmt.Sprintf(", since it is valid from %s; if it was issued after the revocation, its CA has backdated it "+
		"(step-ca does so by a minute): wait that long, and issue another", c.NotBefore.UTC().Format(time.RFC3339))
}

func date(seconds uint64) string { return time.Unix(int64(seconds), 0).UTC().Format(time.RFC3339) }

// Expiry returns the time at which a client's chain of certificates expires. The chain must just
// have passed a TLS handshake. The result is the earliest NotAfter in it, or zero if it is empty.
//
// A client may send certificates that are not needed to verify its own, chain[0]. So any other that
// has expired already is ignored, because the handshake cannot have relied on it.
func Expiry(chain []*x509.Certificate) (end time.Time) {
	for i, c := range chain {
		if i == 0 || (c.NotAfter.Before(end) && c.NotAfter.After(time.Now())) {
			end = c.NotAfter
		}
	}
	return end
}

// ExpiredError returns the error for the holder of a certificate that has expired at the time end.
func ExpiredError(end time.Time) error {
	return fmt.Errorf("the certificate expired on %s", end.UTC().Format(time.RFC3339))
}

// Abridge shortens list in place to at most catalog.MaxRevocations entries, the most that
// EncodeRevocations accepts. It first drops revocations of keyspaces that no longer exist in view,
// but no more of them than needed. If that is not enough, it cuts off the end.
func Abridge(view *catalog.View, list []catalog.Revocation) []catalog.Revocation {
	excess := len(list) - catalog.MaxRevocations
	list = slices.DeleteFunc(list, func(r catalog.Revocation) bool {
		if _, exists := view.Keyspace(r.Name); excess <= 0 || r.Kind != catalog.RevokedKeyspace || exists {
			return false
		}
		excess--
		return true
	})
	return list[:min(len(list), catalog.MaxRevocations)]
}

// codec encodes revocations. Its limits on the lengths of strings are the generous ones of the
// client protocol. The catalog applies its own, stricter limits before it stores a revocation.
var codec = record.Codec{Limits: record.Limits{"kind": 512, "revoked": 512, "note": 512}}

// EncodeRevocations encodes revocations for a message between a client and a node.
func EncodeRevocations(list ...catalog.Revocation) []byte {
	return codec.Marshal(record.AtMost(catalog.MaxRevocations, &list))
}

// DecodeRevocations reads what EncodeRevocations returns.
func DecodeRevocations(b []byte) (list []catalog.Revocation, err error) {
	err = codec.Unmarshal(b, record.AtMost(catalog.MaxRevocations, &list))
	return list, err
}
