package pki

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"flotilla/internal/util/pemfile"
	"flotilla/raft/wire"
)

// JoinProtocol is the TLS application protocol (ALPN) of nodes that ask to join the cluster. It is
// the only protocol that needs no client certificate, so that a new node can request one.
const JoinProtocol = "flotilla-join/1"

// tokenPrefix begins the text of a join token, and names the version of its format.
const tokenPrefix = "flotilla-join-1."

// secretBytes is the length of a token's secret. A secret of this length cannot be guessed in the
// ten minutes for which a token is valid.
const secretBytes = 24

// maxHosts is the most host names and IP addresses that a request for a certificate may have.
const maxHosts = 16

// JoinToken lets a node without a certificate get one, in these steps:
//
//  1. A member makes the token, and the cluster stores only the hash of its secret. An operator
//     gives the token's Text to the new node.
//  2. The new node dials a member. The token names the cluster's CA by the hash of its
//     certificate, so the node can authenticate the member before it reveals the secret (see
//     JoinToken.TLS).
//  3. The node sends the secret and a request for a certificate (NewRequest), which is answered
//     with Authority.SignNode.
//  4. The node checks the answer and stores it (Request.WriteDir).
type JoinToken struct {
	secret []byte
	caHash [sha256.Size]byte
}

// NewJoinToken returns a token with a new random secret. The token names the CA that signed c.
func NewJoinToken(c *Credentials) (*JoinToken, error) {
	issuer := c.issuer()
	if issuer == nil {
		return nil, errors.New("make join token: the CA of this node's certificate is not among those it trusts")
	}
	t := &JoinToken{secret: make([]byte, secretBytes), caHash: sha256.Sum256(issuer.Raw)}
	_, _ = rand.Read(t.secret) // never fails
	return t, nil
}

// ParseJoinToken parses the result of Text. It ignores surrounding white space.
func ParseJoinToken(text string) (*JoinToken, error) {
	malformed := errors.New("join token: want flotilla-join-1.SECRET.AUTHORITY, as 'flotilla member token' prints it")
	rest, ok := strings.CutPrefix(strings.TrimSpace(text), tokenPrefix)
	secret, hashText, ok2 := strings.Cut(rest, ".")
	if !ok || !ok2 {
		return nil, malformed
	}

	t := &JoinToken{}
	var err error
	t.secret, err = base64.RawURLEncoding.Strict().DecodeString(secret)
	if err != nil || len(t.secret) != secretBytes {
		return nil, malformed
	}

	hash, err := hex.DecodeString(hashText)
	copy(t.caHash[:], hash)
	// Accept only the exact text that Text would produce.
	if err != nil || len(hash) != len(t.caHash) || t.Text() != strings.TrimSpace(text) {
		return nil, malformed
	}
	return t, nil
}

// Text returns the token in printable form. It contains the secret.
func (t *JoinToken) Text() string {
	return tokenPrefix + base64.RawURLEncoding.EncodeToString(t.secret) + "." + hex.EncodeToString(t.caHash[:])
}

// Secret returns the secret, which the joining node sends to the cluster.
func (t *JoinToken) Secret() []byte { return t.secret }

// Hash returns the hash of the secret, which the cluster stores.
func (t *JoinToken) Hash() [32]byte { return HashSecret(t.secret) }

// HashSecret is the hash of a token's secret. The secret is random, so no salt is needed.
func HashSecret(secret []byte) [32]byte {
	return sha256.Sum256(append([]byte("flotilla join token\x00"), secret...))
}

// Names reports whether ca is the CA certificate whose hash the token contains.
func (t *JoinToken) Names(ca *x509.Certificate) bool { return sha256.Sum256(ca.Raw) == t.caHash }

// TLS returns the configuration for dialling a member with this token. The member must be signed by
// the CA that the token names, and must send that CA's certificate along with its own. The standard
// verification is off because the CA is not known beforehand, and VerifyConnection replaces it.
func (t *JoinToken) TLS(cluster string) *tls.Config {
	conf := &tls.Config{
		MinVersion:         tls.VersionTLS13,
		NextProtos:         []string{JoinProtocol},
		InsecureSkipVerify: true,
	}
	conf.VerifyConnection = func(cs tls.ConnectionState) error {
		i := slices.IndexFunc(cs.PeerCertificates, t.Names)
		// The CA must follow the member's own certificate, which is at index 0.
		if i < 1 {
			return &Error{Fault: FaultUnknownCA, Detail: "the member does not present the CA that the join token names"}
		}
		trusted := &Credentials{caPool: x509.NewCertPool(), Name: Name{Cluster: cluster}}
		trusted.caPool.AddCert(cs.PeerCertificates[i])
		name, err := trusted.verify(cs, x509.ExtKeyUsageServerAuth)
		if err == nil && name.Role != RoleNode {
			err = &Error{Fault: FaultWrongRole, Detail: name.String()}
		}
		return err
	}
	return conf
}

// issuer returns the CA that signed c's certificate, or nil if it is not among c.CAs.
func (c *Credentials) issuer() *x509.Certificate {
	leaf := c.Certificate.Leaf
	i := slices.IndexFunc(c.CAs, func(ca *x509.Certificate) bool {
		return bytes.Equal(ca.RawSubject, leaf.RawIssuer) && leaf.CheckSignatureFrom(ca) == nil
	})
	if i < 0 {
		return nil
	}
	return c.CAs[i]
}

// joinConfig returns the server's TLS configuration for JoinProtocol. A client certificate is
// optional, but if there is one, it must be a node's. The server's chain includes the CA, because a
// joining node knows only the CA's hash.
func (c *Credentials) joinConfig() *tls.Config {
	conf := c.serverConfig(tls.VerifyClientCertIfGiven, JoinProtocol, RoleNode)
	if issuer := c.issuer(); issuer != nil {
		presented := &conf.Certificates[0]
		presented.Certificate = append(slices.Clip(presented.Certificate), issuer.Raw)
	}
	return conf
}

// Request is a node's new private key, with the request for its certificate.
type Request struct {
	Name Name
	// CSR is the certificate signing request (RFC 2986), in DER encoding.
	CSR []byte
	key *ecdsa.PrivateKey
}

// NewRequest makes a key and a certificate request for a node. hosts are the host names and IP
// addresses for which the certificate is to be valid. NewRequest refuses hosts that SignNode would
// refuse, so that the token is not spent on a request that must fail.
func NewRequest(cluster string, id wire.NodeID, hosts []string) (*Request, error) {
	name := NodeName(cluster, id)
	if err := name.Validate(); err != nil {
		return nil, fmt.Errorf("request certificate: %w", err)
	}

	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("request certificate for %s: %w", name, err)
	}

	tmpl := &x509.CertificateRequest{}
	tmpl.DNSNames, tmpl.IPAddresses = splitHosts(hosts)
	if err := checkHosts(tmpl.DNSNames, tmpl.IPAddresses); err != nil {
		return nil, fmt.Errorf("request certificate for %s: %w", name, err)
	}

	der, err := x509.CreateCertificateRequest(rand.Reader, tmpl, key)
	if err != nil {
		return nil, fmt.Errorf("request certificate for %s: %w", name, err)
	}
	return &Request{Name: name, CSR: der, key: key}, nil
}

// WriteDir writes the key to a TLS directory, together with the PEM certificate and CA with which a
// member has answered the request. It first checks that the certificate matches the request and
// that t names the CA, because the node will trust that CA.
func (q *Request) WriteDir(dir string, t *JoinToken, certificate, caPEM []byte) error {
	leaf, err := oneCertificate(certificate)
	if err != nil {
		return err
	}

	ca, err := oneCertificate(caPEM)
	if err != nil {
		return err
	}

	got, err := NameOf(leaf)
	// The certificate must have the requested name and the request's key, and be signed by ca.
	if err != nil || got != q.Name || !q.key.PublicKey.Equal(leaf.PublicKey) || leaf.CheckSignatureFrom(ca) != nil {
		return errors.Join(fmt.Errorf("the certificate for %s that came back is not the one asked for", q.Name), err)
	}
	if !t.Names(ca) {
		return &Error{
			Fault:  FaultUnknownCA,
			Detail: "the certificate that came back is not signed by the CA that the join token names",
		}
	}
	b := Bundle{Name: q.Name, Certificate: leaf, CAs: []*x509.Certificate{ca}, key: q.key}
	return b.WriteNew(dir)
}

// oneCertificate parses PEM text that must contain exactly one certificate.
func oneCertificate(text []byte) (*x509.Certificate, error) {
	if len(text) > maxFile {
		return nil, errors.New("certificate too large")
	}
	certs, err := pemfile.Certificates(text)
	if err != nil {
		return nil, err
	}
	if len(certs) != 1 {
		return nil, fmt.Errorf("want one certificate, found %d", len(certs))
	}
	return certs[0], nil
}

// SignNode returns a PEM certificate for node id. The caller must have authenticated the node. Only
// the key and the hosts are taken from csr. Any identity that it claims is ignored.
func (a *Authority) SignNode(csr []byte, cluster string, id wire.NodeID) ([]byte, error) {
	request, err := x509.ParseCertificateRequest(csr)
	if err != nil {
		return nil, fmt.Errorf("certificate request: %w", err)
	}

	// Check the kind of key before the signature, because verifying with a huge RSA key takes
	// seconds.
	key, ok := request.PublicKey.(*ecdsa.PublicKey)
	if !ok || key.Curve != elliptic.P256() {
		return nil, errors.New("certificate request: want a key on curve P-256")
	}
	if err := errors.Join(request.CheckSignature(), checkHosts(request.DNSNames, request.IPAddresses)); err != nil {
		return nil, fmt.Errorf("certificate request: %w", err)
	}

	hosts := slices.Clone(request.DNSNames)
	for _, ip := range request.IPAddresses {
		hosts = append(hosts, ip.String())
	}

	cert, err := a.issueFor(
		NodeName(cluster, id),
		AllRights(),
		hosts,
		NodeValidity,
		key,
		x509.ExtKeyUsageServerAuth,
		x509.ExtKeyUsageClientAuth,
	)
	if err != nil {
		return nil, err
	}
	return encodeCertificates(cert), nil
}

// splitHosts separates host names from IP addresses.
func splitHosts(hosts []string) (names []string, ips []net.IP) {
	for _, h := range hosts {
		if ip := net.ParseIP(h); ip != nil {
			ips = append(ips, ip)
		} else {
			names = append(names, h)
		}
	}
	return names, ips
}

// checkHosts returns an error if a request has too many hosts, or a malformed host name.
func checkHosts(names []string, ips []net.IP) error {
	if n := len(names) + len(ips); n > maxHosts {
		return fmt.Errorf("%d hosts, %d at most", n, maxHosts)
	}
	for _, h := range names {
		if !plausibleHost(h) {
			return fmt.Errorf("host %q: want an address, or a name of letters, digits, dots, hyphens and underscores",
				h)
		}
	}
	return nil
}

// plausibleHost reports whether h is a host name, and not an IP address. It may consist of letters,
// digits, dots, hyphens and underscores. Underscores are allowed because the names of containers
// have them.
func plausibleHost(h string) bool {
	if _, err := netip.ParseAddr(h); err == nil || h == "" || len(h) > 253 {
		return false
	}
	return !strings.ContainsFunc(h, func(r rune) bool {
		return !((r >= 'a' && r <= 'z') ||
			(r >= 'A' && r <= 'Z') ||
			(r >= '0' && r <= '9') ||
			r == '.' ||
			r == '-' ||
			r == '_')
	})
}
