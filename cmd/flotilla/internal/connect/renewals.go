package connect

import (
	"crypto/x509"
	"slices"

	"flotilla/internal/util/certlife"
	"flotilla/quictransport/pki"
)

// RenewalEscapes is the warning of a command that shuts out a holder whose certificates another CA
// may renew. flotilla refuses only those that exist, and cannot stop that CA.
const RenewalEscapes = "another CA signs these certificates, and one that it renews escapes the revocation: " +
	"first stop the renewals there, then revoke what it has renewed meanwhile with `flotilla cert revoke`, " +
	"for a tenant with `flotilla cert revoke keyspace:NAME`; " +
	"see: flotilla explain docs/renewal.md#shut-a-holder-out"

// RenewalWarnings returns RenewalEscapes if anything but `flotilla cert` signs for the cluster, and
// otherwise nothing. That shows in a CA that `flotilla cert init` has not made, or in the client's
// own certificate, if a service has signed it with the key of such a CA.
func (c Connection) RenewalWarnings() []string {
	isOther := func(ca *x509.Certificate) bool { return (&pki.Authority{Certificate: ca}).Cluster() == "" }
	if slices.ContainsFunc(c.authorities, isOther) || !certlife.IsFromFlotilla(c.Certificate.Leaf) {
		return []string{RenewalEscapes}
	}
	return nil
}
