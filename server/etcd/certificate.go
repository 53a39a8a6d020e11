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

// certificateFor returns the server certificate that a client is shown. There are two candidates:
// the node's own, and the one that the operator may have configured for etcd's clients
// (Config.Certificate). The configured one is preferred, unless only the node's covers what the
// client has dialled.
//
// serverName is empty if the client has dialled an IP address. Which address is not known then, so
// any certificate with an IP address counts as covering it.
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

// serverNameFor returns the name that a client sends in the TLS handshake when it dials u.
func serverNameFor(u url.URL) string {
	if isAddress(u.Hostname()) {
		return ""
	}
	return hostOf(u.Host)
}

// certifiedNames returns the host names in the certificates that clients are shown.
func (s *Server) certifiedNames() []string {
	names := s.host.TLS().Current().Certificate.Leaf.DNSNames
	if s.cfg.Certificate == nil {
		return names
	}
	return slices.Concat(names, s.cfg.Certificate.Current().Leaf.DNSNames)
}

// renewalOverdue reports whether a server certificate expires within pki.WarnBefore, and is also in
// the last quarter of its lifetime. Without the second condition, a short-lived certificate would
// always be overdue.
func renewalOverdue(leaf *x509.Certificate) bool {
	return time.Until(leaf.NotAfter) < min(pki.WarnBefore, leaf.NotAfter.Sub(leaf.NotBefore)/4)
}

// Findings reports three kinds of problems: server certificates that clients cannot verify, now or
// soon; client certificates that are due for renewal; and clients whose access is set up wrongly.
func (s *Server) Findings() (found []protocol.Finding) {
	self := s.host.NodeID()
	// A port without TLS has no certificates. s.notices has the findings about wrongly set up
	// clients.
	if s.cfg.Plain {
		return s.notices.findings(self)
	}

	warn := func(kind *findings.Kind, text phrase.Phrase, next phrase.Step) {
		found = append(found, emit.OnNode(self, kind, text, next))
	}
	advertised := s.advertised(self)
	host := advertised.Hostname()
	// Check the certificate that a client is shown when it dials the advertised URL.
	if host != "" &&
		s.cfg.certificateFor(
			serverNameFor(advertised), &s.host.TLS().Current().Certificate,
		).Leaf.VerifyHostname(host) != nil {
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

	for _, problem := range s.listener.keyspaceCerts.problems() {
		warn(findings.EtcdCertificate, phrase.Of("at node %d, %s", self, problem),
			phrase.Next("correct_directory", "correct the files in --etcd-cert-dir, and send SIGHUP"))
	}
	return slices.Concat(found, s.clientCertificateFindings(), s.notices.findings(self))
}
