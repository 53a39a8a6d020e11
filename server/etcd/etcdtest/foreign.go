package etcdtest

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"os"
	"path/filepath"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"flotilla"
	"flotilla/internal/host/steward"
	"flotilla/internal/inside"
)

// Authority is a CA for tests that is independent of the cluster's own CA. It stands for a CA that
// a tenant brings, and that the tenant's keyspace can be told to trust (Cluster.Trust).
type Authority struct {
	Certificate *x509.Certificate

	t   testing.TB
	key *ecdsa.PrivateKey
	// chain has the intermediate certificates that a client of this CA sends after its own.
	chain [][]byte
}

// NewAuthority returns a new root CA with the given common name.
func NewAuthority(t testing.TB, name string) *Authority {
	t.Helper()
	return (&Authority{t: t}).Intermediate(name)
}

// Intermediate returns a new CA that is signed by a. If a has no certificate yet, as in
// NewAuthority, the new CA signs itself and is a root.
func (a *Authority) Intermediate(name string) *Authority {
	a.t.Helper()
	cert := a.Issue(name, func(c *x509.Certificate) {
		c.IsCA = true
		c.BasicConstraintsValid = true
		c.KeyUsage = x509.KeyUsageCertSign
	})
	below := &Authority{Certificate: cert.Leaf, t: a.t}
	below.key, _ = cert.PrivateKey.(*ecdsa.PrivateKey)
	if a.Certificate != nil {
		below.chain = cert.Certificate
	}
	return below
}

// Issue returns a new certificate that is signed by a, together with its key and the intermediate
// certificates. Its subject has only commonName. Each of edits may change the certificate before it
// is signed.
func (a *Authority) Issue(commonName string, edits ...func(*x509.Certificate)) tls.Certificate {
	a.t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(a.t, err)
	template := &x509.Certificate{
		Subject:   pkix.Name{CommonName: commonName},
		NotBefore: time.Now().Add(-time.Hour),
		NotAfter:  time.Now().Add(24 * time.Hour),
	}
	for _, edit := range edits {
		edit(template)
	}

	parent, signer := a.Certificate, a.key
	if parent == nil {
		parent, signer = template, key
	}

	der, err := x509.CreateCertificate(rand.Reader, template, parent, &key.PublicKey, signer)
	must(a.t, err)
	leaf, err := x509.ParseCertificate(der)
	must(a.t, err)
	return tls.Certificate{
		Certificate: append([][]byte{der}, a.chain...),
		PrivateKey:  key,
		Leaf:        leaf,
	}
}

// WriteDir writes a's certificate to ca.crt in dir, and cert to NAME.crt and NAME.key.
func (a *Authority) WriteDir(dir, name string, cert tls.Certificate) {
	a.t.Helper()
	write := func(file, kind string, blocks ...[]byte) {
		var text []byte
		for _, der := range blocks {
			text = append(text, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})...)
		}
		must(a.t, os.WriteFile(filepath.Join(dir, file), text, 0o600))
	}
	key, err := x509.MarshalPKCS8PrivateKey(cert.PrivateKey)
	must(a.t, err)
	must(a.t, os.MkdirAll(dir, 0o700))
	write("ca.crt", "CERTIFICATE", a.Certificate.Raw)
	write(name+".crt", "CERTIFICATE", cert.Certificate...)
	write(name+".key", "PRIVATE KEY", key)
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// AnonymousTLS returns the configuration of a client without a certificate.
func (c *Cluster) AnonymousTLS() *tls.Config {
	roots := x509.NewCertPool()
	roots.AddCert(c.CA.Certificate)
	return &tls.Config{RootCAs: roots}
}

// ForeignTLS returns the configuration of a client with a new certificate that ca has issued.
func (c *Cluster) ForeignTLS(ca *Authority, commonName string, edits ...func(*x509.Certificate)) *tls.Config {
	c.t.Helper()
	conf := c.AnonymousTLS()
	conf.Certificates = []tls.Certificate{ca.Issue(commonName, edits...)}
	return conf
}

// WithTLS returns the option for Dial that makes a client use this configuration.
func WithTLS(conf *tls.Config) grpc.DialOption {
	return grpc.WithTransportCredentials(credentials.NewTLS(conf))
}

// Trust makes a keyspace trust ca. If several do, clients that name no keyspace reach the first.
func (c *Cluster) Trust(keyspace string, ca *Authority) {
	c.t.Helper()
	c.changeAccess(keyspace, func(ctx context.Context, a *steward.Admin) error {
		return a.CopyTrust(ctx, keyspace, ca.Certificate)
	})
}

// Distrust makes a keyspace stop trusting all CAs that Trust has added.
func (c *Cluster) Distrust(keyspace string) {
	c.t.Helper()
	c.changeAccess(keyspace, func(ctx context.Context, a *steward.Admin) error {
		return a.DistrustAuthorities(ctx, keyspace)
	})
}

// SetOpen opens a keyspace to callers without a certificate, or closes it.
func (c *Cluster) SetOpen(keyspace string, open bool) {
	c.t.Helper()
	c.changeAccess(keyspace, func(ctx context.Context, a *steward.Admin) error {
		return a.SetKeyspaceOpen(ctx, keyspace, open)
	})
}

// changeAccess calls change to change who may access a keyspace, and waits until every running node
// has applied that.
func (c *Cluster) changeAccess(keyspace string, change func(context.Context, *steward.Admin) error) {
	c.t.Helper()
	c.atAnyNode(func(ctx context.Context, h *flotilla.Host) error { return change(ctx, inside.Admin(h)) })
	for _, n := range c.rig.Nodes {
		c.atAnyNode(func(ctx context.Context, _ *flotilla.Host) error {
			// This read makes node n catch up with the change. atAnyNode is used only because it
			// retries after errors, so the host that it passes is ignored.
			_, err := inside.Admin(n.Host).KeyspaceAccess(ctx, keyspace)
			return err
		})
	}
}
