package pki

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/asn1"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"
)

// Scope says which part of a cluster a certificate gives access to. The zero Scope gives none.
type Scope uint8

// The scopes.
const (
	// ScopeCluster gives access to the whole cluster, with every keyspace.
	ScopeCluster Scope = 1
	// ScopeKeyspace gives access to one keyspace, over etcd's API.
	ScopeKeyspace Scope = 2
	// ScopeMetrics gives access to the metrics, health and version of nodes.
	ScopeMetrics Scope = 3
	// ScopeProxy gives access to one keyspace, for a holder that passes on the calls of others,
	// such as etcd grpc-proxy. While etcd's authentication is enabled in the keyspace, a call has
	// only the rights of the user who has logged in for it. MayRead and MayWrite do not know that
	// user, so they report false.
	ScopeProxy Scope = 4
	// ScopeStandby is for a standby, which is another cluster that follows this one. Over etcd's
	// API, it allows reading every keyspace and the catalog's record of it, raising and lifting
	// alarms, renewing leases, and reporting the copies that it has deleted. It allows no other
	// change, and Rights.ReadOnly is always set with it. MayRead reports false, because the scope
	// allows nothing outside etcd's API.
	ScopeStandby Scope = 5
)

// Rights say what the holder of a certificate may do. The zero value allows nothing. A certificate
// with less than AllRights is called restricted.
//
// A certificate has a URI that states its identity (its Name) and its rights. The URIs
// flotilla://CLUSTER/node/ID and flotilla://CLUSTER/client have all rights. A restricted
// certificate has the URI flotilla://CLUSTER/client/ROLE, where ROLE is one of these:
//
//	read-only
//	metrics
//	standby
//	keyspace/NAME
//	keyspace/NAME/read-only
//	keyspace/NAME/proxy
//	keyspace/NAME/read-only/proxy
type Rights struct {
	Scope Scope
	// Keyspace is the keyspace's name for ScopeKeyspace and ScopeProxy, and empty otherwise.
	Keyspace string
	// ReadOnly forbids every change. It is false for ScopeMetrics.
	ReadOnly bool
}

// AllRights returns the rights that allow everything. Nodes have them, and so do the certificates
// from IssueClient.
func AllRights() Rights { return Rights{Scope: ScopeCluster} }

// StandbyRights returns the rights of the certificate with which another cluster follows this one.
func StandbyRights() Rights { return Rights{Scope: ScopeStandby, ReadOnly: true} }

// All reports whether r allows everything.
func (r Rights) All() bool { return r == AllRights() }

// MayRead reports whether r allows reading and watching the keyspace of this name.
func (r Rights) MayRead(keyspace string) bool {
	return r.Scope == ScopeCluster || (r.Scope == ScopeKeyspace && r.Keyspace == keyspace)
}

// MayWrite reports whether r allows changing the keyspace of this name.
func (r Rights) MayWrite(keyspace string) bool { return r.MayRead(keyspace) && !r.ReadOnly }

// String returns "all", "read-only", "metrics", "standby", "keyspace NAME", "keyspace NAME,
// read-only" or "none". For a proxy, ", proxy" follows.
func (r Rights) String() string {
	switch {
	case r.Validate() != nil:
		return "none"
	case r.Scope == ScopeProxy:
		r.Scope = ScopeKeyspace
		return r.String() + ", proxy"
	case r.Scope == ScopeMetrics:
		return "metrics"
	case r.Scope == ScopeStandby:
		return "standby"
	case r.Scope == ScopeKeyspace && r.ReadOnly:
		return "keyspace " + r.Keyspace + ", read-only"
	case r.Scope == ScopeKeyspace:
		return "keyspace " + r.Keyspace
	case r.ReadOnly:
		return "read-only"
	}
	return "all"
}

// Refusal returns the sentence that tells a holder of r that an action, such as "write keys", is
// forbidden.
func (r Rights) Refusal(action string) string {
	return fmt.Sprintf("a certificate with the role '%s' may not %s", r, action)
}

// Validate returns an error if no certificate can have r.
func (r Rights) Validate() error {
	wholeCluster := r.Scope == ScopeCluster && r.Keyspace == "" // read-only or not
	if wholeCluster || r == (Rights{Scope: ScopeMetrics}) || r == StandbyRights() {
		return nil
	}
	if r.Scope != ScopeKeyspace && r.Scope != ScopeProxy {
		return errors.New("rights: want the cluster or a keyspace, either perhaps read-only, or metrics alone")
	}
	// A keyspace's name follows the rules for a cluster's, but has no dots.
	if ValidateCluster(r.Keyspace) != nil || strings.Contains(r.Keyspace, ".") {
		return fmt.Errorf("keyspace name %q: want 1 to 63 of a-z, 0-9 and inner '-'", r.Keyspace)
	}
	return nil
}

// uri returns the URI of a certificate that has the identity name and the rights r.
func (r Rights) uri(name Name) *url.URL {
	u := name.uri()
	switch r.Scope {
	case ScopeKeyspace, ScopeProxy:
		u.Path += "/keyspace/" + r.Keyspace
	case ScopeMetrics:
		u.Path += "/metrics"
	case ScopeStandby:
		u.Path += "/standby"
		return u
	}
	if r.ReadOnly {
		u.Path += "/read-only"
	}
	if r.Scope == ScopeProxy {
		u.Path += "/proxy"
	}
	return u
}

// ParseRights returns the identity and the rights that a certificate's URI states. Unlike
// ParseName, it also accepts the URI of a restricted certificate.
func ParseRights(uri string) (Name, Rights, error) {
	u, err := url.Parse(uri)
	if err != nil {
		return Name{}, Rights{}, fmt.Errorf("parse name: %w", err)
	}
	return parseRights(u)
}

// parseRights implements ParseRights. It reads the role leniently, builds a URI from the resulting
// rights, and requires that URI to equal u. So an unknown role is refused.
func parseRights(u *url.URL) (Name, Rights, error) {
	role, restricted := strings.CutPrefix(u.Path, "/client/")
	if !restricted {
		name, err := parseURI(u)
		if err != nil {
			return Name{}, Rights{}, err
		}
		return name, AllRights(), nil
	}

	name := ClientName(u.Host)
	r := rightsOfRole(role)
	if err := errors.Join(name.Validate(), r.Validate()); err != nil {
		return Name{}, Rights{}, fmt.Errorf("parse name %q: %w", u, err)
	}
	if r.uri(name).String() != u.String() {
		return Name{}, Rights{}, fmt.Errorf("parse name %q: unknown role", u)
	}
	return name, r, nil
}

// rightsOfRole returns the rights that the ROLE of a restricted certificate's URI stands for. It
// takes an unknown role for "read-only", so the caller must check the result against the URI.
func rightsOfRole(role string) Rights {
	switch role {
	case "metrics":
		return Rights{Scope: ScopeMetrics}
	case "standby":
		return StandbyRights()
	}
	rest, ofKeyspace := strings.CutPrefix(role, "keyspace/")
	if !ofKeyspace {
		return Rights{Scope: ScopeCluster, ReadOnly: true}
	}

	rest, isProxy := strings.CutSuffix(rest, "/proxy")
	keyspace, readOnly := strings.CutSuffix(rest, "/read-only")
	if isProxy {
		return Rights{Scope: ScopeProxy, Keyspace: keyspace, ReadOnly: readOnly}
	}
	return Rights{Scope: ScopeKeyspace, Keyspace: keyspace, ReadOnly: readOnly}
}

// RightsOf returns the identity and the rights that cert states. Unlike NameOf, it also accepts a
// restricted certificate. It does not verify cert.
func RightsOf(cert *x509.Certificate) (Name, Rights, error) {
	u, err := uriOf(cert)
	if err != nil {
		return Name{}, Rights{}, err
	}
	return parseRights(u)
}

// PeerRights returns the rights of the other side of an established connection. With an error it
// returns no rights.
func PeerRights(cs tls.ConnectionState) (Rights, error) {
	if len(cs.PeerCertificates) == 0 {
		return Rights{}, &Error{Fault: FaultName, Detail: "no certificate was presented"}
	}
	_, r, err := RightsOf(cs.PeerCertificates[0])
	return r, err
}

// restrictedUsage is the extended key usage that a restricted certificate has instead of
// clientAuth. So a listener that trusts the CA but does not read the URI refuses the certificate,
// instead of granting it all rights.
//
// The object identifier is a random GUID, under the prefix that Microsoft keeps open for GUIDs. The
// standard prefix for UUIDs, 2.25, would need a component that is too large for crypto/x509.
var restrictedUsage = asn1.ObjectIdentifier{
	1, 2, 840, 113556, 1, 8000, 2554, 61447, 17763, 2326, 17599, 40917, 9441786, 12396600,
}

// IssuedAt returns when a certificate was issued. An Authority gives a restricted certificate no
// usage but its own, and lets the validity begin an hour before the time of issue, so IssuedAt adds
// that hour. For any other certificate, it returns the beginning of the validity.
func IssuedAt(cert *x509.Certificate) time.Time {
	if len(cert.ExtKeyUsage) == 0 && slices.ContainsFunc(cert.UnknownExtKeyUsage, restrictedUsage.Equal) {
		return cert.NotBefore.Add(backdate)
	}
	return cert.NotBefore
}

// withClientAuth returns the certificate to verify in place of leaf. crypto/x509 would refuse a
// restricted certificate, which lacks the usage clientAuth. So for such a certificate,
// withClientAuth returns a copy that has that usage. Any other certificate is returned unchanged.
func withClientAuth(leaf *x509.Certificate) *x509.Certificate {
	if !slices.ContainsFunc(leaf.UnknownExtKeyUsage, restrictedUsage.Equal) {
		return leaf
	}
	if _, r, err := RightsOf(leaf); err != nil || r.All() {
		return leaf
	}
	client := *leaf
	client.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	return &client
}
