package etcd

import (
	"crypto/tls"
	"crypto/x509"
	"net/url"
	"slices"
	"time"

	"flotilla/client/protocol"
	"flotilla/internal/status/findings"
	"flotilla/internal/status/findings/emit"
	"flotilla/internal/util/phrase"
	"flotilla/quictransport/pki"
)

// certificateFor returns the server certificate to present to a client that has dialled serverName.
// There are two candidates: node, which is the node's own certificate, and the one that the
// operator may have configured for etcd's clients (Config.Certificate). The configured one is used,
// unless only the node's is valid for serverName.
//
// serverName is empty if the client has dialled an IP address, because TLS does not transmit those.
// Any certificate that lists some IP address then counts as valid.
func (c *Config) certificateFor(serverName string, node *tls.Certificate) *tls.Certificate {
	if c.Certificate == nil {
		return node
	}
	configured := c.Certificate.Current()
	if serverName == "" {
		if len(configured.Leaf.IPAddresses) == 0 && len(node.Leaf.IPAddresses) > 0 {
			return node
		}
		return configured
	}
	if configured.Leaf.VerifyHostname(serverName) != nil && node.Leaf.VerifyHostname(serverName) == nil {
		return node
	}
	return configured
}

// serverNameFor returns the server name that a client sends in the TLS handshake when it dials u.
// That is "" for an IP address.
func serverNameFor(u url.URL) string {
	if isAddress(u.Hostname()) {
		return ""
	}
	return hostOf(u.Host)
}

// certifiedNames returns the DNS names in the node's own certificate and in the configured one.
func (s *Server) certifiedNames() []string {
	names := s.host.TLS().Current().Certificate.Leaf.DNSNames
	if s.cfg.Certificate == nil {
		return names
	}
	return slices.Concat(names, s.cfg.Certificate.Current().Leaf.DNSNames)
}

// renewalOverdue reports whether a server certificate expires within the period pki.WarnBefore, and
// is also in the last quarter of its lifetime. Without the second condition, a short-lived
// certificate would always be overdue.
func renewalOverdue(leaf *x509.Certificate) bool {
	return time.Until(leaf.NotAfter) < min(pki.WarnBefore, leaf.NotAfter.Sub(leaf.NotBefore)/4)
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
	advertised := s.advertised(self)
	host := advertised.Hostname()
	// The advertised URL is the one that this node tells clients to dial. Check that the
	// certificate which they get there is valid for its host.
	lacksHost := func() bool {
		shown := s.cfg.certificateFor(serverNameFor(advertised), &s.host.TLS().Current().Certificate)
		return shown.Leaf.VerifyHostname(host) != nil
	}
	if host != "" && lacksHost() {
		warn(findings.EtcdHost,
			phrase.Of("node %d tells etcd clients to dial %s, but its certificate lacks that host", self, host),
			phrase.Next("issue_certificate", "issue one with that host (`flotilla cert node --host`) and send SIGHUP, or change --etcd-advertise"))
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
