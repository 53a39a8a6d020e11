package connect

import (
	"context"
	"crypto/x509"
	"slices"

	"flotilla/catalog"
	"flotilla/client/declared"
	"flotilla/internal/admin/ops"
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
//
// The named keyspaces may also accept the certificates of another cluster, as a standby's do. That
// cluster's CAs then count too.
func (c Connection) RenewalWarnings(ctx context.Context, keyspaces ...string) []string {
	return c.renewalWarnings(c.IssuersOf(ctx, keyspaces...))
}

// RenewalWarningsOfAll is RenewalWarnings for a holder that may belong to any keyspace. It asks
// for the issuers of all keyspaces only if the cluster's own CAs give no reason to warn.
func (c Connection) RenewalWarningsOfAll(ctx context.Context) []string {
	if warnings := c.renewalWarnings(nil); warnings != nil {
		return warnings
	}

	ctx, cancel := context.WithTimeout(ctx, CostTimeout)
	defer cancel()
	issuers, _ := declared.Issuers(ctx, c.Client) // A missing warning must not fail a revocation.
	return c.renewalWarnings(issuers)
}

func (c Connection) renewalWarnings(issuers []catalog.Issuer) []string {
	authorities := slices.Clone(c.authorities)
	for _, issuer := range issuers {
		if ca, err := x509.ParseCertificate([]byte(issuer.CA)); err == nil {
			authorities = append(authorities, ca)
		}
	}

	isOther := func(ca *x509.Certificate) bool { return (&pki.Authority{Certificate: ca}).Cluster() == "" }
	if slices.ContainsFunc(authorities, isOther) || !certlife.IsFromFlotilla(c.Certificate.Leaf) {
		return []string{RenewalEscapes}
	}
	return nil
}

// IssuersOf returns the CAs of the other clusters whose certificates the keyspaces accept. It
// returns none if the call fails.
func (c Connection) IssuersOf(ctx context.Context, keyspaces ...string) (issuers []catalog.Issuer) {
	if len(keyspaces) == 0 {
		return nil
	}
	var asked ops.Declaration
	for _, name := range keyspaces {
		asked.Keyspaces = append(asked.Keyspaces, ops.DeclaredKeyspace{Name: name})
	}
	described, _ := ops.Describe.Call(ctx, c.Client, asked)
	for _, k := range described.Keyspaces {
		issuers = append(issuers, k.Issuers...)
	}
	return issuers
}
