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

// The names of the files in a TLS directory and in a CA directory.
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

// Bundle is a freshly issued certificate with its key and the CAs to trust.
type Bundle struct {
	Name        Name
	Certificate *x509.Certificate
	CAs         []*x509.Certificate
	key         *ecdsa.PrivateKey
}

// WriteDir writes ca.crt, NAME.crt and NAME.key to dir, where NAME is node or client. The key gets
// mode 0600 and a new dir 0700. Each file is replaced atomically, the key first. A concurrent
// Reload may find a mismatch and fail; the next one succeeds.
func (b *Bundle) WriteDir(dir string) error {
	return b.write(dir, file{CAFile, encodeCertificates(b.CAs...), 0o644})
}

// WriteNew is like WriteDir, but fails if the key or certificate exists. An existing ca.crt must
// contain the signer or its parent. It is left unchanged, so that issuing a certificate never
// changes what a node trusts.
func (b *Bundle) WriteNew(dir string) error {
	certFile, keyFile := fileNames(b.Name.Role)
	if err := refuseExisting(filepath.Join(dir, keyFile), filepath.Join(dir, certFile)); err != nil {
		return err
	}
	return b.Replace(dir)
}

// Replace is like WriteNew, for a directory that may hold an earlier key and certificate. It fails
// if they belong to another node or cluster.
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
		return withDamage(&Error{Fault: FaultExists, Path: path, Detail: "a CA other than the signing one"}, path)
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
	return newCredentials(b.Name, b.chain(), b.key, b.CAs, origin{})
}

// chain returns the certificates that the holder presents. It includes an intermediate CA, because
// others may trust only the root.
func (b *Bundle) chain() []*x509.Certificate {
	chain := []*x509.Certificate{b.Certificate}
	for _, ca := range b.CAs {
		if !bytes.Equal(ca.RawSubject, ca.RawIssuer) {
			chain = append(chain, ca)
		}
	}
	return chain
}

// trustedBy reports whether ca is the signing CA or its parent.
func (b *Bundle) trustedBy(ca *x509.Certificate) bool {
	signer := b.CAs[0]
	return signer.Equal(ca) || bytes.Equal(signer.RawIssuer, ca.RawSubject) && signer.CheckSignatureFrom(ca) == nil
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
