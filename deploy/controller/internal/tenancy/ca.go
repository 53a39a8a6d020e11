package tenancy

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"time"

	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/util/pemfile"
)

// clientUser is the common name of the client certificates. If a keyspace turns on etcd's
// authentication, etcd's API takes the common name for the user, and root may manage the
// other users.
const clientUser = "root"

// keyPair is a certificate with its private key. It is either a CA or a client certificate.
//
// The controller makes a CA for each Keyspace resource of Kubernetes, and has the keyspace trust
// that CA. It then issues client certificates from the CA, and stores them in Secrets for the
// keyspace's clients.
//
// Every certificate's NotBefore is set into the past by backdate, so that nodes whose clocks are
// behind accept it.
type keyPair struct {
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

// newCA returns a CA with a new key for the keyspace.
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
	// The certificate is its own issuer.
	return (&keyPair{template, key}).sign(template, key)
}

func parseKeyPair(certPEM, keyPEM []byte) (*keyPair, error) {
	pair, err := pemfile.KeyPair(certPEM, keyPEM)
	if err != nil {
		return nil, err
	}
	key, ok := pair.PrivateKey.(*ecdsa.PrivateKey)
	if !ok {
		return nil, errors.New("the key is not an ECDSA key")
	}
	return &keyPair{pair.Leaf, key}, nil
}

// issue returns a new client certificate, signed by the CA p. secret is the name of the Secret that
// will hold it. That name is put into the subject, so that the audit log shows which Secret a
// client has used.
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

// sign returns a certificate for key, made from template and signed by p.
func (p *keyPair) sign(template *x509.Certificate, key *ecdsa.PrivateKey) (*keyPair, error) {
	der, err := x509.CreateCertificate(rand.Reader, template, p.cert, key.Public(), p.key)
	if err != nil {
		return nil, fmt.Errorf("sign the certificate of %s: %w", template.Subject, err)
	}
	cert, err := x509.ParseCertificate(der)
	return &keyPair{cert, key}, err
}

// verify checks a client certificate in the same way as a node that trusts the CA p.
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

// validityOf returns the period for which c was issued, not counting backdate.
func validityOf(c *x509.Certificate) time.Duration { return c.NotAfter.Sub(c.NotBefore) - backdate }

// renewalOf returns when c is due for renewal, which is after a third of its validity. The old
// certificate then stays valid for the other two thirds. That gives time to clients that use a copy
// of the Secret, or read it only when they restart.
func renewalOf(c *x509.Certificate) time.Time { return c.NotBefore.Add(backdate + validityOf(c)/3) }
