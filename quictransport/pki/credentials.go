package pki

import (
	"crypto"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"flotilla/raft/wire"
)

// Credentials is what a node or a client needs for TLS within its cluster: its certificate, the
// key, and the CAs by which it verifies others. They have been checked to fit together. Credentials
// are immutable.
type Credentials struct {
	// Name is the identity in the certificate: the cluster, the role (node or client) and, for a
	// node, its id.
	Name Name
	// Rights are what the certificate allows.
	Rights Rights
	// Certificate is what is presented to others.
	Certificate tls.Certificate
	// CAs are the authorities whose certificates are accepted from others. caPool holds the same.
	CAs    []*x509.Certificate
	caPool *x509.CertPool
	// verifiedChains lead from the certificate to a CA in CAs.
	verifiedChains [][]*x509.Certificate
}

// Expires returns the end of the certificate's validity.
func (c *Credentials) Expires() time.Time { return c.Certificate.Leaf.NotAfter }

// LoadNode reads ca.crt, node.crt and node.key in dir, and checks that they are valid for the given
// node of the cluster. Errors are *Error.
func LoadNode(dir, cluster string, id wire.NodeID) (*Credentials, error) {
	return load(dir, NodeName(cluster, id))
}

// LoadClient reads ca.crt, client.crt and client.key in dir, and checks that they are valid for a
// client of the cluster. If cluster is "", a certificate for any cluster is accepted. Errors
// are *Error.
func LoadClient(dir, cluster string) (*Credentials, error) { return load(dir, ClientName(cluster)) }

// sourceFiles has the paths of the files that credentials came from, for error messages.
type sourceFiles struct{ cert, key, ca string }

// load reads the credentials in dir, and checks that the certificate has the name want.
func load(dir string, want Name) (*Credentials, error) {
	certFile, keyFile := fileNames(want.Role)
	o := sourceFiles{
		cert: filepath.Join(dir, certFile),
		key:  filepath.Join(dir, keyFile),
		ca:   filepath.Join(dir, CAFile),
	}
	read := func() (*Credentials, error) { return readCredentials(o, want) }
	return readRenewed(read, o.cert, o.key, o.ca)
}

func readCredentials(o sourceFiles, want Name) (*Credentials, error) {
	cas, err := readCertificates(o.ca)
	if err != nil {
		return nil, err
	}

	chain, err := readCertificates(o.cert)
	if err != nil {
		return nil, err
	}

	key, err := readKey(o.key)
	if err != nil {
		return nil, err
	}

	// Some tools write the root first, but TLS wants the holder's certificate first. So find the
	// certificate that belongs to the key, and reverse the chain up to it.
	if i := slices.IndexFunc(chain, func(c *x509.Certificate) bool { return certifies(c, key) }); i > 0 {
		slices.Reverse(chain[:i+1])
	}
	return newCredentials(want, chain, key, cas, o)
}

// newCredentials validates a certificate, its key and its CAs. chain begins with that certificate.
// The checks with the most helpful errors come first.
func newCredentials(
	want Name,
	chain []*x509.Certificate,
	key crypto.Signer,
	cas []*x509.Certificate,
	o sourceFiles,
) (*Credentials, error) {
	leaf := chain[0]
	name, rights, err := RightsOf(leaf)
	if err != nil {
		return nil, &Error{Fault: FaultName, Path: o.cert, Cause: err}
	}
	// A client need not know the cluster's name beforehand, and then takes it from its certificate.
	if want.Role == RoleClient && want.Cluster == "" {
		want.Cluster = name.Cluster
	}

	if err := matchName(name, want, o.cert); err != nil {
		return nil, err
	}
	if err := checkTime(leaf, o.cert); err != nil {
		return nil, err
	}
	if !certifies(leaf, key) {
		return nil, &Error{Fault: FaultKeyMismatch, Path: o.key}
	}

	cert := tls.Certificate{PrivateKey: key, Leaf: leaf}
	for _, c := range chain {
		cert.Certificate = append(cert.Certificate, c.Raw)
	}

	c := &Credentials{
		Name:        name,
		Rights:      rights,
		Certificate: cert,
		CAs:         cas,
		caPool:      x509.NewCertPool(),
	}
	for _, ca := range cas {
		c.caPool.AddCert(ca)
	}

	usage := x509.ExtKeyUsageClientAuth // node and client certificates both have it
	c.verifiedChains, err = c.verifyChain(chain, usage)
	if err != nil {
		e := chainError(err, o.cert)
		if e.Fault == FaultUnknownCA {
			e.Detail = fmt.Sprintf("its issuer is %q, which must be in %s or follow it in this file",
				leaf.Issuer, CAFile)
		}
		return nil, e
	}
	return c, nil
}

// matchName returns an error unless got, the name in the certificate at path, equals want.
func matchName(got, want Name, path string) error {
	detail := fmt.Sprintf("it names %s, wanted %s", got, want)
	switch {
	case got.Cluster != want.Cluster:
		return &Error{Fault: FaultWrongCluster, Path: path, Detail: detail}
	case got.Role != want.Role:
		return &Error{Fault: FaultWrongRole, Path: path, Detail: detail}
	case got.Node != want.Node:
		return &Error{Fault: FaultWrongNode, Path: path, Detail: detail}
	}
	return nil
}

func checkTime(c *x509.Certificate, path string) error {
	now := time.Now()
	if now.After(c.NotAfter) {
		return &Error{
			Fault:  FaultExpired,
			Path:   path,
			Detail: "on " + c.NotAfter.UTC().Format(time.RFC3339),
		}
	}
	if now.Before(c.NotBefore) {
		return &Error{
			Fault:  FaultNotYetValid,
			Path:   path,
			Detail: "before " + c.NotBefore.UTC().Format(time.RFC3339),
		}
	}
	return nil
}

// certifies reports whether c is a certificate for key.
func certifies(c *x509.Certificate, key crypto.Signer) bool {
	pub, ok := c.PublicKey.(interface{ Equal(crypto.PublicKey) bool })
	return ok && pub.Equal(key.Public())
}
