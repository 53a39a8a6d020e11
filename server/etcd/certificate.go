package etcd

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"slices"
	"time"

	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/util/certlife"
	"flotilla/internal/util/phrase"
)

// serverCertificates are those that a node has at one moment.
type serverCertificates struct {
	// node is the node's own. configured is that of Config.Certificate, or nil.
	node, configured *tls.Certificate
	keyspaces        *keyspaceCertificates
}

// shownCertificate is the certificate that clients are shown at some host.
type shownCertificate struct {
	*tls.Certificate
	// keyspace is set if the certificate is that keyspace's own. Its clients then reach only that.
	keyspace string
	// contested is the listed name that matches the host, if several keyspaces list it.
	contested string
}

func (s *Server) serverCertificates() serverCertificates {
	return s.listener.serverCertificates(&s.host.TLS().Current().Certificate)
}

func (l *listener) serverCertificates(node *tls.Certificate) serverCertificates {
	all := serverCertificates{node: node, keyspaces: &l.keyspaceCerts}
	if l.cfg.Certificate != nil {
		all.configured = l.cfg.Certificate.Current()
	}
	return all
}

// shownAt returns the certificate for a client that dials host, as hostOf returns it. The
// handshake, the member list, the instructions and the findings all ask here, so that they agree.
//
// TLS transmits no IP address, so all addresses get the same certificate, as does the empty host.
func (c serverCertificates) shownAt(host string) shownCertificate {
	if isAddress(host) {
		host = ""
	}
	return c.keyspaces.choose(host, c.sharedAt(host))
}

// sharedAt chooses between the two certificates that belong to no keyspace. The configured one is
// shown, unless only the node's is valid for host. For the empty host, any certificate that lists
// some IP address counts as valid.
func (c serverCertificates) sharedAt(host string) *tls.Certificate {
	switch {
	case c.configured == nil:
		return c.node
	case c.configuredClaims(host):
		return c.configured
	case host == "" && len(c.node.Leaf.IPAddresses) > 0, c.node.Leaf.VerifyHostname(host) == nil:
		return c.node
	}
	return c.configured
}

// configuredClaims reports whether the configured certificate comes before the node's at host.
func (c serverCertificates) configuredClaims(host string) bool {
	switch {
	case c.configured == nil:
		return false
	case host == "" || isAddress(host):
		return len(c.configured.Leaf.IPAddresses) > 0
	}
	return c.configured.Leaf.VerifyHostname(host) == nil
}

func (c shownCertificate) covers(host string) bool { return c.Leaf.VerifyHostname(host) == nil }

// isLike reports whether a client that trusts other also trusts c, and reaches the same keyspace.
func (c shownCertificate) isLike(other shownCertificate) bool {
	return c.keyspace == other.keyspace &&
		bytes.Equal(c.Leaf.RawIssuer, other.Leaf.RawIssuer) &&
		bytes.Equal(c.Leaf.AuthorityKeyId, other.Leaf.AuthorityKeyId)
}

// certifiedNames returns the DNS names in the node's own certificate and in the configured one.
func (s *Server) certifiedNames() []string {
	names := s.host.TLS().Current().Certificate.Leaf.DNSNames
	if s.cfg.Certificate == nil {
		return names
	}
	return slices.Concat(names, s.cfg.Certificate.Current().Leaf.DNSNames)
}

// renewalOverdue reports whether a server certificate is overdue for renewal.
func renewalOverdue(leaf *x509.Certificate) bool {
	return time.Now().After(certlife.Of(leaf).Warning())
}

// Findings returns this server's warnings for the cluster's status. Each has a text, and advice for
// the operator (phrase.Next). There are three kinds:
//   - A server certificate cannot be verified by clients, now or soon.
//   - A client's certificate is due for renewal.
//   - A client's access is set up wrongly. s.notices collects those cases as calls arrive.
func (s *Server) Findings() (found []protocol.Finding) {
	self := s.host.NodeID()
	// A port without TLS has no certificates, so only the third kind applies.
	if s.cfg.Plain {
		return s.notices.findings(self)
	}

	warn := func(kind *findings.Kind, text phrase.Phrase, next phrase.Step) {
		found = append(found, emit.OnNode(self, kind, text, next))
	}
	// The advertised URL is the one that this node tells clients to dial. Check that the
	// certificate which they get there is valid for its host.
	host := hostOf(s.advertised(self).Host)
	certs := s.serverCertificates()
	if host != "" && !certs.shownAt(host).covers(host) {
		warn(findings.EtcdHost,
			phrase.Of("node %d tells etcd clients to dial %s, but its certificate lacks that host", self, host),
			certs.adviceToCover(host))
	}
	if s.cfg.Certificate != nil {
		if leaf := s.cfg.Certificate.Current().Leaf; renewalOverdue(leaf) {
			ends := leaf.NotAfter.UTC().Format(time.RFC3339)
			warn(findings.EtcdCertificate,
				phrase.Of("the certificate that node %d shows to etcd clients expires on %s", self, ends),
				phrase.Next("replace_files", "replace the files of --etcd-cert and --etcd-key, and send SIGHUP"))
		}
	}

	// keyspaceCerts holds the server certificates of single keyspaces, from --etcd-cert-dir.
	for _, problem := range s.listener.keyspaceCerts.problems() {
		warn(findings.EtcdCertificate, phrase.Of("at node %d, %s", self, problem),
			phrase.Next("correct_directory", "correct the files in --etcd-cert-dir, and send SIGHUP"))
	}
	return slices.Concat(found, s.clientCertificateFindings(), s.notices.findings(self))
}

// adviceToCover says how to add host to the certificate that is shown there. A new certificate for
// the node may not help where the configured one is shown, because that can come before it.
func (c serverCertificates) adviceToCover(host string) phrase.Step {
	if c.shownAt(host).Certificate == c.configured {
		return phrase.Next("issue_certificate",
			"give --etcd-cert a certificate with that host and send SIGHUP, or change --etcd-advertise")
	}
	return phrase.Next("issue_certificate",
		"issue one with that host (`flotilla cert node --host`) and send SIGHUP, or change --etcd-advertise")
}
