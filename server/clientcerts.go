package server

import (
	"crypto/tls"
	"net"
	"net/http"
	"slices"
	"time"

	"flotilla/client/protocol"
	"flotilla/internal/admin/status/diagnose"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/util/certlife"
	"flotilla/internal/util/phrase"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// This file warns of the client certificates that are in use at the native port and at HTTP, and
// are overdue for renewal. Package server/etcd does the same for its port.

const (
	// recordInterval is the least time between two records of a native connection's certificate.
	recordInterval = time.Second
	// maxHTTPPause is the longest time that an HTTP connection is expected to rest between two
	// requests. A node closes it after that.
	maxHTTPPause = 2 * time.Minute
)

// recordCertificate notes that a client at the address from uses the certificate in state now.
// connected is when the client last had the chance to show another. A node's certificate is left
// out, because that node warns of it.
func (s *Server) recordCertificate(state *tls.ConnectionState, from string, connected time.Time) {
	leaf := leafOf(state)
	name, rights, err := pki.RightsOf(leaf)
	if err != nil || name.Role == pki.RoleNode {
		return
	}
	host, _, _ := net.SplitHostPort(from) // An address of another form is recorded as unknown.
	use := diagnose.NewUse(leaf, certauth.Expiry(state.PeerCertificates), host, connected)
	use.Keyspace = rights.Keyspace
	use.Name = "role " + rights.String() + ", name " + use.Name
	s.certificates.Closed(use)
}

// recordCertificate notes that the client has sent a request. Package client leaves a connection
// before its certificate is overdue, so a later request shows that the client has no newer one.
func (c *clientConn) recordCertificate() {
	if c.leaf == nil || time.Since(c.recordedAt) < recordInterval {
		return
	}
	c.recordedAt = time.Now()
	state := c.qc.ConnectionState().TLS
	c.server.recordCertificate(&state, c.qc.RemoteAddr().String(), c.recordedAt)
}

// moveInTime has the client of r use a new connection for its next request, if that request might
// otherwise show a certificate that has been renewed or has expired.
func moveInTime(w http.ResponseWriter, r *http.Request) {
	leaf := leafOf(r.TLS)
	if leaf == nil {
		return
	}
	life := certlife.Of(leaf)
	life.Ends = certauth.Expiry(r.TLS.PeerCertificates)
	at, _ := life.Move(certlife.Connected(r.Context()))
	if time.Now().After(at) || time.Until(life.Ends) < maxHTTPPause {
		w.Header().Set("Connection", "close")
	}
}

// overdueCertificates returns the overdue certificates that are in use, the earliest first.
func (s *Server) overdueCertificates() []diagnose.Certificate {
	view := s.view()
	s.certificates.Forget(func(u *diagnose.Use) bool { return certauth.IsShutOut(view, u.Keyspace, u.Leaf) })
	return slices.DeleteFunc(s.certificates.Expiring(nil), func(c diagnose.Certificate) bool { return !c.Overdue })
}

// OverdueCertificates returns the number of client certificates that are in use at the native port
// or at HTTP, and are due for renewal. It is meant for Config.OverdueElsewhere of package
// server/etcd.
func (s *Server) OverdueCertificates() int { return len(s.overdueCertificates()) }

// clientCertificateFindings returns a finding about the overdue certificate that expires first, if
// there is any. No command lists these clients, so the finding itself says which one it is.
func (s *Server) clientCertificateFindings(self wire.NodeID) []protocol.Finding {
	overdue := s.overdueCertificates()
	if len(overdue) == 0 {
		return nil
	}
	first := overdue[0]
	ends := time.UnixMilli(first.EndsUnixMS)
	verb := phrase.Words("expires")
	if time.Until(ends) <= 0 {
		verb = phrase.Words("expired")
	}
	who := phrase.Of("a client at %s (%s)", first.Host, first.Name)
	if first.Keyspace != "" {
		// The status is shown to callers who may not see a keyspace's clients.
		who = phrase.Of("a client of keyspace %s", first.Keyspace)
	}
	text := phrase.Of("%s uses node %d with a certificate that %s on %s (serial %.40s)",
		who, self, verb, ends.UTC().Format(time.RFC3339), first.Serial)
	if len(overdue) > 1 {
		text = phrase.Of("%s; %d certificates are due for renewal", text, len(overdue))
	}
	next := phrase.Next("renew", "renew it and have the client reconnect")
	return []protocol.Finding{emit.OnNode(self, findings.ClientCertificate, text, next)}
}
