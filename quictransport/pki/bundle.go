package pki

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"flotilla/internal/sys/fileutil"
)

// These are the names of the files in a TLS directory, which holds the certificate and key of one
// node or client and the CAs that it trusts, and in a CA directory, which holds a CA and its key.
const (
	CAFile        = "ca.crt"
	CAKeyFile     = "ca.key"
	NodeFile      = "node.crt"
	NodeKeyFile   = "node.key"
	ClientFile    = "client.crt"
	ClientKeyFile = "client.key"
)

const (
	certBlock = "CERTIFICATE"
	keyBlock  = "PRIVATE KEY"
)

// Bundle is a newly issued certificate, with its private key and the CAs that its holder should
// trust. Three methods write it to a TLS directory. They differ in what they may overwrite:
//   - WriteDir overwrites everything.
//   - Replace overwrites the key and certificate of the same holder, but not the trusted CAs.
//   - WriteNew overwrites nothing.
type Bundle struct {
	// Name is the holder's identity: its cluster, its role, and for a node its id.
	Name        Name
	Certificate *x509.Certificate
	// CAs begins with the CA that has signed Certificate.
	CAs []*x509.Certificate
	key *ecdsa.PrivateKey
}

// WriteDir writes ca.crt, NAME.crt and NAME.key to dir, where NAME is node or client. The key gets
// mode 0600, and dir is created with mode 0700 if necessary. Each file is replaced atomically, the
// key first. So a concurrent Source.Reload may find a key that does not match the certificate, and
// fail. The next Reload succeeds.
func (b *Bundle) WriteDir(dir string) error {
	return b.write(dir, file{CAFile, encodeCertificates(b.CAs...), 0o644})
}

// WriteNew is like WriteDir, but fails if the key or the certificate exists. An existing ca.crt is
// left unchanged, so that issuing a certificate never changes what a node trusts. That file must
// contain the signing CA, or the CA that has issued the signing CA.
func (b *Bundle) WriteNew(dir string) error {
	certFile, keyFile := fileNames(b.Name.Role)
	if err := refuseExisting(filepath.Join(dir, keyFile), filepath.Join(dir, certFile)); err != nil {
		return err
	}
	return b.Replace(dir)
}

// Replace is like WriteNew, but overwrites an earlier key and certificate. It fails if they belong
// to another node or cluster.
func (b *Bundle) Replace(dir string) error {
	certFile, _ := fileNames(b.Name.Role)
	// Ignore the error: a certificate that is missing or damaged may be replaced.
	earlier, _ := readCertificates(filepath.Join(dir, certFile))
	for _, c := range earlier {
		if name, _, err := RightsOf(c); err == nil && name != b.Name {
			return &Error{
				Fault:  FaultExists,
				Path:   filepath.Join(dir, certFile),
				Detail: "it belongs to " + name.String(),
			}
		}
	}

	path := filepath.Join(dir, CAFile)
	switch trusted, err := readCertificates(path); {
	case errors.Is(err, &Error{Fault: FaultMissing}):
		return b.WriteDir(dir)
	case err != nil:
		return err
	case !slices.ContainsFunc(trusted, b.trustedBy):
		return &Error{Fault: FaultExists, Path: path, Detail: "a CA other than the signing one"}
	}
	return b.write(dir)
}

// write writes the key and the certificate to dir, and then the files in more.
func (b *Bundle) write(dir string, more ...file) error {
	der, err := x509.MarshalPKCS8PrivateKey(b.key)
	if err != nil {
		return fmt.Errorf("encode key of %s: %w", b.Name, err)
	}
	certFile, keyFile := fileNames(b.Name.Role)
	return writeFiles(dir, append([]file{
		{keyFile, pem.EncodeToMemory(&pem.Block{Type: keyBlock, Bytes: der}), 0o600},
		{certFile, encodeCertificates(b.chain()...), 0o644},
	}, more...)...)
}

// Credentials returns the bundle as it would be after WriteDir and Load, without touching a disk.
func (b *Bundle) Credentials() (*Credentials, error) {
	return newCredentials(b.Name, b.chain(), b.key, b.CAs, sourceFiles{})
}

// chain returns the certificates that the holder presents in a handshake. Besides its own, those
// are the intermediate CAs, whose subject differs from their issuer, because others may trust only
// the root.
func (b *Bundle) chain() []*x509.Certificate {
	chain := []*x509.Certificate{b.Certificate}
	for _, ca := range b.CAs {
		if !bytes.Equal(ca.RawSubject, ca.RawIssuer) {
			chain = append(chain, ca)
		}
	}
	return chain
}

// trustedBy reports whether ca is the signing CA, or has issued the signing CA.
func (b *Bundle) trustedBy(ca *x509.Certificate) bool {
	signer := b.CAs[0]
	return signer.Equal(ca) || (bytes.Equal(signer.RawIssuer, ca.RawSubject) && signer.CheckSignatureFrom(ca) == nil)
}

func fileNames(r Role) (cert, key string) {
	if r == RoleNode {
		return NodeFile, NodeKeyFile
	}
	return ClientFile, ClientKeyFile
}

func encodeCertificates(certs ...*x509.Certificate) []byte {
	var buf bytes.Buffer
	for _, c := range certs {
		buf.Write(pem.EncodeToMemory(&pem.Block{Type: certBlock, Bytes: c.Raw}))
	}
	return buf.Bytes()
}

type file struct {
	name string
	data []byte
	mode os.FileMode
}

// writeFiles creates dir and replaces each file atomically, in order.
func writeFiles(dir string, files ...file) error {
	if err := fileutil.MkdirAll(dir); err != nil {
		return fmt.Errorf("make TLS directory: %w", err)
	}
	for _, f := range files {
		if err := fileutil.WriteAtomicMode(filepath.Join(dir, f.name), f.data, f.mode); err != nil {
			return fmt.Errorf("write %s: %w", filepath.Join(dir, f.name), err)
		}
	}
	return nil
}

func refuseExisting(paths ...string) error {
	for _, p := range paths {
		switch _, err := os.Lstat(p); {
		case err == nil:
			return &Error{Fault: FaultExists, Path: p}
		case !errors.Is(err, os.ErrNotExist):
			return err
		}
	}
	return nil
}
