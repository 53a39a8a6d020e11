package etcd

import (
	"bytes"
	"cmp"
	"crypto/x509"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"flotilla/client/protocol"
	"flotilla/internal/admin/status/diagnose"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/util/certlife"
	"flotilla/internal/util/guard"
	"flotilla/internal/util/phrase"
)

// maxExpirySeries is the maximum number of keyspaces for which the metrics show when a client
// certificate expires. There is a limit because each of them takes a time series.
const maxExpirySeries = 100

// recordCertificate notes the client certificate (c.leaf) of a connection that has just been
// checked, so that the node can warn before the certificate expires.
//
// A client whose certificate has expired is locked out, so the node keeps track of the certificates
// in use. Each open connection has a record of its own, c.certificate. When the connection closes,
// l.certificates keeps that record for a while if the certificate expires soon.
//
// There are two degrees of urgency. A certificate that expires within 30 days is "expiring", and a
// diagnosis lists it. If it is also in the last quarter of its lifetime, it is "overdue", or due
// for renewal. Only an overdue certificate causes a finding in the status, and counts in the
// metrics.
func (l *listener) recordCertificate(c *conn) {
	if c.leaf == nil {
		return
	}
	host, _ := c.remote()
	if c.refusal != nil {
		// The client was rejected. If its certificate is already listed and has expired, this keeps
		// it in the list while the client goes on trying.
		l.certificates.Refused(c.leaf.SerialNumber.Text(16), host)
		return
	}

	c.certificate = new(diagnose.NewUse(c.leaf, c.expires, host, time.Now()))
}

// foreignCAs returns the CAs on which a foreign certificate depends: those that keyspaces trust,
// and the intermediates that the client has sent. The nodes themselves warn of the cluster's CA.
func (c *conn) foreignCAs() (cas []*x509.Certificate) {
	result := c.trustResult.Load()
	if c.credential.kind != foreignCertificate || result == nil {
		return nil
	}
	for _, signer := range result.signers {
		// A CA that was issued again with the same key goes on in its later certificate.
		isLater := func(other *trustedCA) bool {
			return other.cert.NotAfter.After(signer.cert.NotAfter) &&
				bytes.Equal(other.cert.RawSubjectPublicKeyInfo, signer.cert.RawSubjectPublicKeyInfo)
		}
		if !slices.ContainsFunc(result.signers, isLater) {
			cas = append(cas, signer.cert)
		}
	}
	for _, sent := range c.credential.chain[1:] {
		// One that ends before the connection does is no part of the verified chain.
		isNeeded := !sent.NotAfter.Before(result.expires) && !selfSigned(sent)
		if isNeeded && !slices.ContainsFunc(cas, sent.Equal) {
			cas = append(cas, sent)
		}
	}
	return cas
}

// certificateUses returns c.certificate with its keyspace filled in, and then a use for each of its
// foreign CAs that is overdue. A CA is judged by its own life, since short certificates all end
// before it. The keyspace is the one that c has used last. If c has used none, it is
// scope.keyspace, against whose limits c is counted.
func (c *conn) certificateUses(scope limitScope) []diagnose.Use {
	use := *c.certificate
	use.Keyspace = scope.keyspace
	use.CannotMove = c.isHeldByCall()
	if k := c.lastKeyspace.Load(); k != nil {
		use.Keyspace = k.name
	}

	uses := []diagnose.Use{use}
	for _, ca := range c.foreignCAs() {
		if time.Now().After(certlife.Of(ca).Warning()) {
			uses = append(uses, use.OfCA(ca))
		}
	}
	return uses
}

// recordClosed remembers the certificate of a connection that has closed. It skips a revoked
// certificate, which nobody needs to renew.
func (l *listener) recordClosed(c *conn, scope limitScope) {
	if c.certificate != nil && certauth.CheckClient(l.view(), c.leaf) == nil {
		for _, use := range c.certificateUses(scope) {
			l.certificates.Closed(use)
		}
	}
}

// expiringCertificates returns the client certificates in use that expire soon, the earliest first.
// It looks at connections and not at requests, so it also finds a client that has been idle
// for weeks.
func (l *listener) expiringCertificates() []diagnose.Certificate {
	l.mu.Lock()
	open := make([]diagnose.Use, 0, len(l.admitted))
	for c, scope := range l.admitted {
		if c.certificate != nil {
			open = append(open, c.certificateUses(scope)...)
		}
	}
	l.mu.Unlock()
	view := l.view()
	l.certificates.Forget(func(u *diagnose.Use) bool { return certauth.IsShutOut(view, u.Keyspace, u.Leaf) })
	// A revocation closes the open connections, but the deletion of a keyspace does not.
	open = slices.DeleteFunc(open, func(u diagnose.Use) bool {
		_, exists := view.Keyspace(u.Keyspace)
		return !exists && u.Keyspace != ""
	})
	return l.certificates.Expiring(open)
}

// overdueCertificates returns, for each keyspace, the overdue certificate that expires first,
// sorted by expiry. count is the number of all overdue certificates.
func (l *listener) overdueCertificates() (earliest []diagnose.Certificate, count int) {
	listed := map[string]bool{}
	for _, c := range l.expiringCertificates() {
		if !c.Overdue {
			continue
		}
		count++
		if !listed[c.Keyspace] {
			earliest, listed[c.Keyspace] = append(earliest, c), true
		}
	}
	return earliest, count
}

// clientCertificateFindings returns a finding for the cluster's status if any client certificate is
// overdue, and otherwise none. The finding names no user and no address, because the status is
// shown to callers who may not see a keyspace's clients.
func (s *Server) clientCertificateFindings() []protocol.Finding {
	earliest, count := s.listener.overdueCertificates()
	if count == 0 {
		return nil
	}

	// The finding describes the certificate that expires first. Its text is built from phrases,
	// which are formatted like Sprintf. next is the step that the operator is advised to take.
	first, self := earliest[0], s.host.NodeID()
	owner := phrase.Words("the cluster")
	verb := phrase.Words("expires")
	ends := time.UnixMilli(first.EndsUnixMS)
	const renew = "renew it and have the client reconnect"
	next := phrase.Next("renew", renew)
	if first.Keyspace != "" {
		owner = phrase.Of("keyspace %s", first.Keyspace)
		next = phrase.Next("renew_in_keyspace", renew+"; `flotilla keyspace show {keyspace}` names the client, or its CA").
			For(first.Keyspace)
	}
	if time.Until(ends) <= 0 {
		verb = phrase.Words("expired")
	}

	text := phrase.Of("a client of %s uses node %d with a certificate that %s on %s (serial %.40s)",
		owner, self, verb, ends.UTC().Format(time.RFC3339), first.Serial)
	if count > 1 {
		var names []string
		for _, c := range earliest {
			names = append(names, cmp.Or(c.Keyspace, "(none)"))
		}
		text = phrase.Of("%s; %d certificates are due for renewal, in %s", text, count, phrase.Keyspaces(names))
	}
	return []protocol.Finding{emit.OnNode(self, findings.ClientCertificate, text, next)}
}

// Collector returns the node's metrics of slow requests, and of client certificates that are due
// for renewal.
func (s *Server) Collector() prometheus.Collector {
	return &clientCollector{
		server: s,
		slow: prometheus.NewDesc("flotilla_slow_requests_total",
			"Requests of etcd clients that have exceeded --etcd-slow-request-threshold or timed out.", nil, nil),
		ending: prometheus.NewDesc(diagnose.OverdueMetric, diagnose.OverdueHelp, nil, nil),
		expiry: prometheus.NewDesc("flotilla_client_certificate_expiry_seconds",
			"Unix time at which a keyspace's first client certificate that is due for renewal expires, for the 100 earliest keyspaces.",
			[]string{"keyspace"}, nil),
	}
}

type clientCollector struct {
	server               *Server
	slow, ending, expiry *prometheus.Desc
}

// Describe implements prometheus.Collector.
func (c *clientCollector) Describe(ch chan<- *prometheus.Desc) {
	ch <- c.slow
	ch <- c.ending
	ch <- c.expiry
}

// Collect implements prometheus.Collector.
func (c *clientCollector) Collect(ch chan<- prometheus.Metric) {
	defer c.server.guard.Recover(guard.NoGroup, "the metrics", nil)
	earliest, count := c.server.listener.overdueCertificates()
	if elsewhere := c.server.cfg.OverdueElsewhere; elsewhere != nil {
		count += elsewhere()
	}
	ch <- prometheus.MustNewConstMetric(c.slow, prometheus.CounterValue, float64(c.server.recorder.SlowRequests()))
	ch <- prometheus.MustNewConstMetric(c.ending, prometheus.GaugeValue, float64(count))
	for _, cert := range earliest[:min(len(earliest), maxExpirySeries)] {
		ch <- prometheus.MustNewConstMetric(
			c.expiry, prometheus.GaugeValue, float64(cert.EndsUnixMS/1000), cert.Keyspace,
		)
	}
}
