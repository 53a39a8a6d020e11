package etcd

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"regexp"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/quictransport/pki"
)

// credentialKind says how the client of a connection has identified itself. The zero value grants
// no rights.
//
// A connection gets its credential during the TLS handshake, in two steps:
//  1. identify runs inside the handshake, and decides the kind. A certificate that flotilla has
//     issued has a flotilla name, which states a cluster, a role and rights. A certificate counts
//     as our own if it has such a name and can be verified. Other certificates are foreign.
//  2. authorize runs after the handshake, and decides whether the client may connect. A foreign
//     certificate is accepted only if some keyspace trusts its CA.
//
// A client that may not connect normally still completes the handshake, so that it can be told the
// reason. That reason is stored in conn.refusal.
//
// An issuer of a keyspace is the CA of another cluster, from which the keyspace was copied. The
// keyspace accepts the client certificates that this CA has made for it, so that its clients can
// move to this cluster.
type credentialKind uint8

const (
	// noCertificate is a caller that has shown no certificate, and is not a plainLoopback. It has
	// no rights.
	noCertificate credentialKind = iota
	// foreignCertificate is a certificate of another CA, which keyspaces may trust. It carries no
	// rights. conn.trustedBy lists the keyspaces that accept it.
	foreignCertificate
	// ownCertificate is a certificate of this cluster's CA, or one that a keyspace's issuer has
	// made for that keyspace. conn.rights are the rights that the certificate names.
	ownCertificate
	// plainLoopback is a caller on a loopback port without TLS. It has all rights.
	plainLoopback
)

// credential records how the client of a connection has identified itself. It does not change after
// the handshake.
type credential struct {
	kind credentialKind
	// commonName and chain are set for a foreignCertificate. commonName is the certificate's
	// subject, and may be empty. chain begins with the client's own certificate.
	commonName string
	chain      []*x509.Certificate
	// issuer is set for an ownCertificate that another cluster has issued, and which a keyspace
	// accepts because it is a copy from that cluster (standby.go). issuerEnds is when the issuer's
	// CA expires.
	issuer     catalog.Issuer
	issuerEnds time.Time
}

// maxChain is the most certificates that a client may present. It is limited because each
// certificate costs signature checks.
const maxChain = 8

// These errors say why a caller is rejected. No text reveals which keyspaces exist.
var (
	errNoCertificate = errors.New("no client certificate was shown, and this port needs one: " +
		"use one of `flotilla cert client` or of a CA that the keyspace trusts, or have the operator set --etcd-passwords")
	errLongChain = fmt.Errorf("the client's certificate comes with more than %d others", maxChain-1)
)

// handshake runs the TLS handshake on c, and sets c.credential. If the client completes the
// handshake but is not allowed to connect, it sets c.refusal and returns nil.
func (l *listener) handshake(ctx context.Context, c *conn) error {
	secure := tls.Server(c.raw, &tls.Config{
		MinVersion: tls.VersionTLS12,
		GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
			return l.configFor(hello, c)
		},
	})
	if err := secure.Handshake(); err != nil {
		// If the client has sent plain HTTP in place of a TLS record, answer in HTTP. If identify
		// has failed the handshake, linger so that the client gets the TLS alert.
		e, ok := errors.AsType[tls.RecordHeaderError](err)
		if ok && e.Conn != nil && httpStart.Match(e.RecordHeader[:]) {
			refusePlainHTTP(c.raw)
		} else if c.refusal != nil {
			linger(c.raw)
		}
		return err
	}

	state := secure.ConnectionState()
	c.Conn, c.serverName = secure, state.ServerName
	l.authorize(ctx, c, state.PeerCertificates)
	return nil
}

// authorize decides after the handshake whether the client may connect, and until when. It sets
// c.refusal and c.expires. chain is what the client has presented, and is empty without a
// certificate.
func (l *listener) authorize(ctx context.Context, c *conn, chain []*x509.Certificate) {
	switch {
	case c.refusal != nil:
		// identify has refused the client already.
	case len(chain) == 0 && !l.cfg.Passwords:
		// Without a certificate, a client may connect only if it can log in with a password.
		c.refusal = errNoCertificate
	case c.credential.kind == foreignCertificate:
		// awaitTrust looks for a keyspace that trusts the CA. If there is none, it may update this
		// node's catalog and look again.
		c.expires, c.refusal = l.awaitTrust(ctx, c)
	case c.credential.kind == ownCertificate:
		// The connection expires with the certificate, or with its issuer's CA if that is earlier.
		c.expires = c.endsWithIssuer(certauth.Expiry(chain))
	}
	if c.refusal == nil {
		c.refusal = c.checkRevoked(l.view())
	}
	// Note the certificate, so that the node can warn before it expires.
	l.recordCertificate(c)
}

// configFor returns the TLS configuration of one handshake. It starts from the node's own
// configuration, and lets c.identify verify the client.
func (l *listener) configFor(hello *tls.ClientHelloInfo, c *conn) (*tls.Config, error) {
	conf, err := l.tls.GetConfigForClient(hello)
	if err != nil {
		return nil, err
	}

	c.offersHTTP1 = slices.Contains(hello.SupportedProtos, "http/1.1")
	// Leave ClientCAs empty, because TLS sends that list to every caller. A list of all trusted CAs
	// would reveal who the tenants are. A shorter list would not work, since clients do not send a
	// certificate whose CA is missing from it.
	conf.ClientAuth = tls.RequestClientCert
	conf.ClientCAs = nil
	node := conf.Certificates[0].Leaf
	verifyOwn := conf.VerifyConnection
	certs := l.serverCertificates(&conf.Certificates[0])
	if slices.Contains(hello.SupportedProtos, ops.WantsNodeCertificate) {
		certs.configured = nil
	}
	shown := certs.shownAt(hostOf(hello.ServerName))
	if shown.contested != "" {
		l.keyspaceCerts.recordContested(shown.contested)
	}
	conf.Certificates = []tls.Certificate{*shown.Certificate}
	c.serverCertKeyspace = shown.keyspace
	conf.VerifyConnection = func(state tls.ConnectionState) error {
		if len(state.PeerCertificates) == 0 {
			return nil
		}
		return c.identify(state, node, verifyOwn)
	}
	return conf, nil
}

// identify sets the credential of a client that presents a certificate. node is this node's
// certificate, and verifyOwn verifies a chain against the cluster's CA. An error fails the
// handshake.
//
// Two rules keep the kinds apart:
//   - The rights in a flotilla name count only if the cluster's CA or an issuer of the keyspace has
//     signed it. So a foreign CA gains nothing by imitating our names.
//   - A certificate that our CA has issued with a flotilla name is never foreign. So it gains no
//     further rights at a keyspace that trusts our CA, or the parent of our CA.
func (c *conn) identify(
	state tls.ConnectionState,
	node *x509.Certificate,
	verifyOwn func(tls.ConnectionState) error,
) error {
	chain := state.PeerCertificates
	c.leaf = chain[0]
	if len(chain) > maxChain {
		c.refusal = errLongChain
		return nil
	}

	// A certificate with a flotilla name is accepted if the cluster's CA or an issuer of its
	// keyspace has made it. If its CA is unknown, or it has no such name, it is treated as
	// foreign below.
	name, rights, err := pki.RightsOf(chain[0])
	if err == nil {
		err = verifyOwn(state)
		if err == nil {
			c.credential.kind, c.rights = ownCertificate, rights
			return nil
		}
		if c.identifyByIssuer(chain, name, rights) {
			return nil
		}
		if !errors.Is(err, &pki.Error{Fault: pki.FaultUnknownCA}) {
			c.refusal = explainInvalid(chain[0], err)
			return nil
		}
	}

	c.credential = credential{
		kind:       foreignCertificate,
		commonName: chain[0].Subject.CommonName,
		chain:      chain,
	}
	// name is zero unless the certificate has a flotilla name. If some keyspace trusts the
	// certificate's CA (trustedBy), it stays a foreign certificate, whichever cluster it names.
	self, _ := pki.NameOf(node)
	namesThisCluster := name.Cluster == self.Cluster
	if namesThisCluster && len(c.trustedBy(c.listener.view())) == 0 {
		// The certificate names this cluster, but its CA is unknown here. While the cluster's CA is
		// being replaced, other nodes may know that CA. Fail the handshake, because clients try
		// another node only after a failed handshake.
		c.refusal = err
		return err
	}
	return nil
}

// explainInvalid explains why a certificate has failed its verification.
func explainInvalid(leaf *x509.Certificate, err error) error {
	if invalid, ok := errors.AsType[x509.CertificateInvalidError](err); ok && invalid.Cert != nil {
		switch at := invalid.Cert; {
		case invalid.Reason == x509.IncompatibleUsage:
			return fmt.Errorf("the certificate of %.100q is not for clients: its extended key usage lacks clientAuth",
				leaf.Subject)
		case invalid.Reason == x509.Expired && time.Now().Before(at.NotBefore):
			return fmt.Errorf("the certificate of %.100q is not valid before %s",
				at.Subject, at.NotBefore.UTC().Format(time.RFC3339))
		case invalid.Reason == x509.Expired:
			return fmt.Errorf("the certificate of %.100q expired on %s",
				at.Subject, at.NotAfter.UTC().Format(time.RFC3339))
		}
	}
	return fmt.Errorf("the certificate of %.100q is refused: %w", leaf.Subject, err)
}

// selfSigned reports whether c names itself as its issuer.
func selfSigned(c *x509.Certificate) bool { return bytes.Equal(c.RawSubject, c.RawIssuer) }

// httpStart matches the first five bytes of an HTTP/1 request.
var httpStart = regexp.MustCompile(`^(GET |HEAD |POST |PUT |DELET|OPTIO|PATCH)`)

// refusePlainHTTP answers a request that came without TLS.
func refusePlainHTTP(raw net.Conn) {
	const cause = "This port takes HTTPS, not HTTP: use https://.\n"
	_ = raw.SetDeadline(time.Now().Add(time.Second))
	fmt.Fprintf(raw, "HTTP/1.0 400 Bad Request\r\nContent-Type: text/plain\r\nContent-Length: %d\r\n\r\n%s",
		len(cause), cause)
	linger(raw)
}

// linger reads what the client still sends, because a close with unread bytes resets the
// connection, which can lose the response.
func linger(raw net.Conn) {
	_ = raw.SetDeadline(time.Now().Add(time.Second))
	_, _ = io.CopyN(io.Discard, raw, 1<<20)
}
