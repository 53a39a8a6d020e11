package etcd

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"flotilla/integration/etcd/rig"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// testCA is a tenant's own CA, as it had one for its etcd. It is made without flotilla's code.
type testCA struct {
	t    *testing.T
	dir  string
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

// newTestCA makes a CA, and a certificate for a server on loopback.
func newTestCA(t *testing.T) *testCA {
	a := &testCA{t: t, dir: t.TempDir()}
	a.cert, a.key = a.issue("ca", &x509.Certificate{
		IsCA:                  true,
		BasicConstraintsValid: true,
		KeyUsage:              x509.KeyUsageCertSign,
	})
	a.issue("server", &x509.Certificate{IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}})
	return a
}

func (a *testCA) path(file string) string { return filepath.Join(a.dir, file) }

// issue writes NAME.crt and NAME.key, with name as the common name. The first certificate
// signs itself.
func (a *testCA) issue(name string, template *x509.Certificate) (*x509.Certificate, *ecdsa.PrivateKey) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(a.t, err)
	template.Subject, template.NotBefore, template.NotAfter = pkix.Name{
		CommonName: name,
	}, time.Now().Add(-time.Hour), time.Now().Add(
		24*time.Hour,
	)
	parent, signer := a.cert, a.key
	if parent == nil {
		parent, signer = template, key
	}

	der, err := x509.CreateCertificate(rand.Reader, template, parent, key.Public(), signer)
	must(a.t, err)
	keyDER, err := x509.MarshalECPrivateKey(key)
	must(a.t, err)
	must(a.t, os.WriteFile(a.path(name+".crt"), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), 0o600))
	must(a.t, os.WriteFile(
		a.path(name+".key"),
		pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: keyDER}),
		0o600,
	))
	cert, err := x509.ParseCertificate(der)
	must(a.t, err)
	return cert, key
}

// settings returns the configuration of a client that trusts the CA. Unless commonName is empty, it
// has a certificate with only that name.
func (a *testCA) settings(commonName string) clientv3.Config {
	info := transport.TLSInfo{TrustedCAFile: a.path("ca.crt")}
	if commonName != "" {
		a.issue(commonName, &x509.Certificate{})
		info.CertFile, info.KeyFile = a.path(commonName+".crt"), a.path(commonName+".key")
	}
	config, err := info.ClientConfig()
	must(a.t, err)
	return clientv3.Config{TLS: config}
}

// etcdFlags make an etcd present the server's certificate and, if asked to, demand certificates of
// the CA.
func (a *testCA) etcdFlags(clientCertificates bool) []string {
	flags := []string{"--cert-file", a.path("server.crt"), "--key-file", a.path("server.key")}
	if clientCertificates {
		flags = append(flags, "--client-cert-auth", "--trusted-ca-file", a.path("ca.crt"))
	}
	return flags
}

// flotillaFlags make a node present the server's certificate to etcd's clients.
func (a *testCA) flotillaFlags() []string {
	return []string{"--etcd-cert", a.path("server.crt"), "--etcd-key", a.path("server.key")}
}

// connectWith adds nothing to a client's settings but the address.
func connectWith(t *testing.T, settings clientv3.Config, c *rig.Cluster) (*clientv3.Client, error) {
	settings.Endpoints, settings.Logger, settings.DialTimeout = c.Endpoints(), zap.NewNop(), rig.Timeout
	client, err := clientv3.New(settings)
	if err == nil {
		t.Cleanup(func() { _ = client.Close() })
	}
	return client, err
}

func mustConnectWith(t *testing.T, settings clientv3.Config, c *rig.Cluster) *clientv3.Client {
	t.Helper()
	client, err := connectWith(t, settings, c)
	must(t, err)
	return client
}

// admin runs a command of flotilla that must succeed, and returns what it printed.
func admin(t *testing.T, c *rig.Cluster, args ...string) string {
	t.Helper()
	out, err := c.Admin(testContext(t), args...)
	must(t, err)
	return out
}
