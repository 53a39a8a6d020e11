package standby

import (
	"bytes"
	"cmp"
	"crypto/x509"
	"fmt"
	"maps"
	"slices"
	"strings"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/status/survey"
	"flotilla/internal/admin/tenant/settings"
	"flotilla/internal/util/textutil"
	"flotilla/server/limitadvice"
	"flotilla/server/link/source"
)

// After a failover, the source's clients connect to the standby. They fail there if the standby is
// set up differently, even though all data is present. This file finds such differences in advance.
//
// In a comparison, c.here describes this cluster, the standby, and c.there describes the source.
// Each has a Port, which describes how one node of that cluster serves etcd's API. c.declared is
// the operator's declaration of the standby: the source's addresses (Of), the credentials for it,
// and which keyspaces to follow (Covers).

// warnings returns one message for each difference in TLS, certificates, compaction and limits.
// It also warns if the password for the source is sent without TLS.
func (c *comparison) warnings() (list []string) {
	list = source.PasswordWarning(c.declared.Of, c.declared.Credentials)
	list = append(list, c.retiredIssuers()...)
	here, there := c.here.Port, c.there.Port
	switch {
	case !here.Serves:
		list = append(list, "this node has no etcd port, so no client can fail over to it: start the nodes with --etcd-listen")
	case here.TLS != there.TLS:
		list = append(list, "only one of the two clusters serves etcd's API with TLS, so clients need other settings here")
	case here.TLS:
		list = append(list, c.clientCertificates())
		list = append(list, c.closedCopies()...)
		list = append(list, c.serverCertificates()...)
	}
	// Passwords says that a port admits clients that have no certificate.
	if here.Serves && here.TLS && there.Passwords && !here.Passwords {
		list = append(list, "clients without a certificate would be refused: start the nodes here with --etcd-passwords, like the source's nodes")
	}

	for _, s := range []*settings.Setting{settings.Cluster.Find("compaction"), settings.Cluster.Find(settings.WriteRate)} {
		// A source of an earlier release may lack the setting.
		unset := s.Show(new(catalog.View), new(catalog.Group))
		ours := settingOf(c.here.Description.Settings, s.Name)
		theirs := cmp.Or(settingOf(c.there.Description.Settings, s.Name), unset)
		if ours != theirs {
			list = append(list, fmt.Sprintf(
				"the cluster's setting %s is %s here and %s at the source, and applies to a copy once it has switched",
				s.Name, ours, theirs))
		}
	}
	return append(list, c.requestLimits()...)
}

// requestLimits returns a warning for each limit on requests that is higher at the source's nodes
// than at those here, unless every keyspace has its own. A limit of 0 is unknown, and gives no
// warning.
func (c *comparison) requestLimits() (list []string) {
	theirs := c.there.Port
	ours := limitadvice.Limits{Bytes: c.here.Port.RequestBytes, TxnOps: c.here.Port.TxnOps}
	needed := settings.Keyspace.Find(settings.TxnOps).Level()
	// A value that was set on a copy would be lost as soon as the source knows the setting.
	if min(c.here.Description.Level, c.there.Description.Level) >= needed {
		ours.Keyspace, ours.IsCopied = "NAME", true
	}
	if ours.Bytes > 0 && theirs.RequestBytes > ours.Bytes && c.anyGoesByFlag(settings.RequestBytes) {
		list = append(list, fmt.Sprintf("the source takes requests of %s, %s",
			textutil.FormatSize(theirs.RequestBytes), ours.BytesAdvice(theirs.RequestBytes)))
	}
	if ours.TxnOps > 0 && theirs.TxnOps > ours.TxnOps && c.anyGoesByFlag(settings.TxnOps) {
		list = append(list, fmt.Sprintf("the source takes transactions of %d operations, %s",
			theirs.TxnOps, ours.TxnOpsAdvice(theirs.TxnOps)))
	}
	return list
}

// anyGoesByFlag reports whether a keyspace that is to be copied has no value of its own for a
// limit, at the source or here. A description leaves out a limit that has its default.
func (c *comparison) anyGoesByFlag(limit string) bool {
	hasOwn := func(k *side) bool { return k != nil && settingOf(k.Settings, limit) != "" }
	for name, original := range c.keyspacesThere {
		if c.declared.Covers(name) && !hasOwn(original) && !hasOwn(c.keyspacesHere[name]) {
			return true
		}
	}
	return false
}

// clientCertificates returns a message that says which of the source's client certificates work at
// this cluster.
func (c *comparison) clientCertificates() string {
	// Issuers lists a cluster's own CAs, each with the cluster's name. The condition below holds if
	// every issuer of the source is also one of this cluster.
	unknownHere := func(i catalog.Issuer) bool { return !slices.Contains(c.here.Issuers, i) }
	if !slices.ContainsFunc(c.there.Issuers, unknownHere) {
		return "both clusters have the same name and CA, so every certificate of one works at the other, including administrators' certificates"
	}
	return "a certificate that the source has issued for one keyspace opens its copy here, with the same role; " +
		"those for the whole cluster, such as an administrator's, do not work here"
}

// closedCopies names the copies that are an exception to clientCertificates (withdrawIssuers).
func (c *comparison) closedCopies() (list []string) {
	for _, name := range slices.Sorted(maps.Keys(c.keyspacesHere)) {
		if c.hasPassedOn(name) {
			list = append(list, fmt.Sprintf("no certificate of the source opens the copy of %s, since that name may "+
				"be another tenant's now: issue one here for the clients that need the copy", name))
		}
	}
	return list
}

// serverCertificates lists the reasons why the source's clients could refuse this cluster's server
// certificates.
func (c *comparison) serverCertificates() (list []string) {
	here, there := c.here.Port, c.there.Port
	if !c.verifiedAlike() {
		list = append(
			list,
			"a client that knows only the source's CA cannot verify the server certificate here, which is from another CA: "+
				"unless you have done so, add that CA to the file that clients verify with, or start the nodes here with an --etcd-cert from the CA that they know",
		)
	}

	// Find the source's host names that the certificate here does not cover. The dummy certificate
	// serves only to match names. A wildcard is no host name, so it is tested with an example.
	names := &x509.Certificate{DNSNames: here.Names}
	uncovered := slices.DeleteFunc(slices.Clone(there.Names), func(name string) bool {
		return name == "localhost" || names.VerifyHostname(strings.Replace(name, "*", "any-keyspace", 1)) == nil
	})
	if len(uncovered) > 0 {
		list = append(list, "the server certificate here lacks the source's "+survey.Names("host name", uncovered)+
			", so a client that dials one of those needs other endpoints, and not only another DNS record")
	}

	// Find the followed keyspaces that have a server certificate of their own at the source, but
	// not here.
	lacking := slices.DeleteFunc(slices.Clone(there.OwnCertificates), func(name string) bool {
		return !c.declared.Covers(name) || slices.Contains(here.OwnCertificates, name)
	})
	if len(lacking) > 0 {
		list = append(
			list,
			survey.Names("keyspace", lacking)+
				": the source shows a server certificate of the keyspace's own: copy its files to --etcd-cert-dir here",
		)
	}
	return list
}

// verifiedAlike reports whether a client that trusts the source's server certificate would also
// trust the server certificate of this cluster.
func (c *comparison) verifiedAlike() bool {
	ours := chainOf(c.here.Port)
	theirs := chainOf(c.there.Port)
	if len(ours) == 0 || len(theirs) == 0 {
		return false
	}
	if c.signedBySource(theirs) {
		return c.signedBySource(ours)
	}
	// The source's server certificate was not issued by the source's own CA, but was given with
	// --etcd-cert. The root CA may be missing from such a chain. So compare who has issued the last
	// certificate of each chain.
	a, b := ours[len(ours)-1], theirs[len(theirs)-1]
	return bytes.Equal(a.RawIssuer, b.RawIssuer) && bytes.Equal(a.AuthorityKeyId, b.AuthorityKeyId)
}

// signedBySource reports whether chain, which begins with a server certificate, leads to one of the
// source's own CAs.
func (c *comparison) signedBySource(chain []*x509.Certificate) bool {
	options := x509.VerifyOptions{Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool()}
	for _, issuer := range c.there.Issuers {
		if ca, err := x509.ParseCertificate([]byte(issuer.CA)); err == nil {
			options.Roots.AddCert(ca)
		}
	}
	for _, between := range chain[1:] {
		options.Intermediates.AddCert(between)
	}
	_, err := chain[0].Verify(options)
	return err == nil
}

// chainOf parses the server certificates of a port. It returns nil for a chain that this version
// cannot read.
func chainOf(p ops.Port) []*x509.Certificate {
	chain, _ := x509.ParseCertificates(bytes.Join(p.Chain, nil))
	return chain
}
