package tenancy

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"time"

	"flotilla/internal/tenant/certauth"
)

// clientUser is the common name of client certificates. If the tenant enables etcd's Auth, it is
// the user that may manage users.
const clientUser = "root"

// keyPair is a certificate with its key: the CA of a resource, or a client certificate of that CA.
type keyPair struct {
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

func newCA(keyspace string, now time.Time) (*keyPair, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	return certifyCA(keyspace, key, now)
}

// certifyCA returns a self-signed CA with the given key. If the key is that of an earlier CA of
// this keyspace, the client certificates of that CA stay valid under the new one.
func certifyCA(keyspace string, key *ecdsa.PrivateKey, now time.Time) (*keyPair, error) {
	template := &x509.Certificate{
		Subject:               pkix.Name{Organization: []string{certauth.ControllerOrganization}, CommonName: keyspace},
		NotBefore:             now.Add(-backdate),
		NotAfter:              now.Add(caValidity),
		IsCA:                  true,
		BasicConstraintsValid: true,
		MaxPathLenZero:        true,
		KeyUsage:              x509.KeyUsageCertSign,
	}
	return (&keyPair{template, key}).sign(template, key)
}

func parseKeyPair(certPEM, keyPEM []byte) (*keyPair, error) {
	pair, err := tls.X509KeyPair(certPEM, keyPEM)
	if err != nil {
		return nil, err
	}
	key, ok := pair.PrivateKey.(*ecdsa.PrivateKey)
	if !ok {
		return nil, errors.New("the key is not an ECDSA key")
	}
	return &keyPair{pair.Leaf, key}, nil
}

// issue returns a new client certificate. The name of its Secret is in the subject, for the
// audit log.
func (p *keyPair) issue(secret string, now time.Time, validity time.Duration) (*keyPair, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	return p.sign(&x509.Certificate{
		Subject:     pkix.Name{CommonName: clientUser, OrganizationalUnit: []string{fmt.Sprintf("%.64s", secret)}},
		NotBefore:   now.Add(-backdate),
		NotAfter:    now.Add(validity),
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}, key)
}

func (p *keyPair) sign(template *x509.Certificate, key *ecdsa.PrivateKey) (*keyPair, error) {
	der, err := x509.CreateCertificate(rand.Reader, template, p.cert, key.Public(), p.key)
	if err != nil {
		return nil, fmt.Errorf("sign the certificate of %s: %w", template.Subject, err)
	}
	cert, err := x509.ParseCertificate(der)
	return &keyPair{cert, key}, err
}

// verify checks a client certificate as a node that trusts p does.
func (p *keyPair) verify(client *x509.Certificate) error {
	roots := x509.NewCertPool()
	roots.AddCert(p.cert)
	_, err := client.Verify(x509.VerifyOptions{Roots: roots, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}})
	return err
}

func (p *keyPair) hasKeyOf(c *x509.Certificate) bool { return p.key.PublicKey.Equal(c.PublicKey) }

// keyPEM returns the key in the format SEC 1, which more clients can read than PKCS #8.
func (p *keyPair) keyPEM() []byte {
	// This fails only for a curve that x509 could not have parsed.
	der, _ := x509.MarshalECPrivateKey(p.key)
	return pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: der})
}

func certPEM(certs ...*x509.Certificate) (text []byte) {
	for _, c := range certs {
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw})...)
	}
	return text
}

func fingerprint(c *x509.Certificate) string { return fmt.Sprintf("%x", sha256.Sum256(c.Raw)) }

// validityOf returns for how long c was issued. That leaves out backdate, by which NotBefore is set
// into the past for the sake of nodes whose clocks are behind.
func validityOf(c *x509.Certificate) time.Duration { return c.NotAfter.Sub(c.NotBefore) - backdate }

// renewalOf returns when c is due for renewal, which is after a third of its validity. That leaves
// the other two thirds for clients that use a copy of the Secret, or read it only when they
// restart.
func renewalOf(c *x509.Certificate) time.Time { return c.NotBefore.Add(backdate + validityOf(c)/3) }
