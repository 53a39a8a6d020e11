package pki

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"flotilla/internal/sys/fileutil"
	"flotilla/internal/util/pemfile"
)

// This file reads foreign certificates: those that another tool or another cluster has issued, such
// as a tenant's CA. Unlike this cluster's own certificates, they need not name a flotilla node or
// role. A failed check is an *Error, whose Fault says what is wrong and whose method Next has
// advice for the user.

// ParseAuthorities returns the CA certificates in the contents of a PEM or DER file. The file may
// also hold keys, and certificates that cannot sign or have expired. Those are left out, and
// skipped has the reason for each such certificate. It is an error if no CA is left, or if a PEM
// block is damaged.
func ParseAuthorities(file []byte) (cas []*x509.Certificate, skipped []error, err error) {
	if len(file) > maxFile {
		return nil, nil, fmt.Errorf("the file is larger than %d bytes", maxFile)
	}
	certs, err := pemfile.CertificatesOrDER(file)
	if err != nil {
		return nil, nil, err
	}

	for _, c := range certs {
		if err := CheckAuthority(c); err != nil {
			skipped = append(skipped, err)
		} else if !slices.ContainsFunc(cas, c.Equal) {
			cas = append(cas, c)
		}
	}
	if len(cas) == 0 {
		return nil, nil, errors.Join(skipped...)
	}
	return cas, skipped, nil
}

// CheckAuthority returns an error if c may not sign certificates or has expired. A CA that is not
// valid yet passes, so that it can be trusted ahead of a rotation.
func CheckAuthority(c *x509.Certificate) error {
	// Before version 3 of X.509, a certificate cannot be marked as a CA, so checkCA accepts them
	// all. Only a self-signed one should count, because openssl also makes client certificates of
	// those versions.
	selfSigned := bytes.Equal(c.RawSubject, c.RawIssuer)
	if c.Version < 3 && !selfSigned {
		return notAuthorityError(c)
	}

	e, failed := errors.AsType[*Error](checkCA(c, ""))
	switch {
	case !failed || e.Fault == FaultNotYetValid:
		return nil
	case e.Fault == FaultExpired:
		return fmt.Errorf("the certificate of %q expired %s", c.Subject, e.Detail)
	}
	return notAuthorityError(c)
}

func notAuthorityError(c *x509.Certificate) error {
	return fmt.Errorf("the certificate of %q is not a CA certificate: use the certificate of its issuer, %q", c.Subject, c.Issuer)
}

// VerifyClient checks that a client's chain leads to ca, which is a CA of another cluster.
//
// A flotilla certificate with restricted rights lacks the extended key usage clientAuth, and has a
// usage of flotilla's own (restrictedUsage) instead. That makes programs which do not know about
// the rights refuse it. Unlike package x509, VerifyClient accepts that usage. So the caller must
// check the certificate's name, and enforce the rights that RightsOf returns.
func VerifyClient(chain []*x509.Certificate, ca *x509.Certificate) error {
	other := Credentials{caPool: x509.NewCertPool()}
	other.caPool.AddCert(ca)
	_, err := other.verifyChain(chain, x509.ExtKeyUsageClientAuth)
	return err
}

// ServerCertificate is a server's certificate with its key, issued by any CA. It is safe for
// concurrent use.
type ServerCertificate struct {
	certFile, keyFile string
	current           atomic.Pointer[tls.Certificate]
	mu                sync.Mutex // serializes Reload
}

// OpenServerCertificate reads and checks a server's certificate and key. certFile holds the
// certificate, followed by its intermediates. certFile and keyFile may be the same file.
func OpenServerCertificate(certFile, keyFile string) (*ServerCertificate, error) {
	s := &ServerCertificate{certFile: certFile, keyFile: keyFile}
	if err := errors.Join(fileutil.MakeAbs(&s.certFile), fileutil.MakeAbs(&s.keyFile)); err != nil {
		return nil, err
	}
	if err := s.Reload(); err != nil {
		return nil, err
	}
	return s, nil
}

// Current returns the certificate that was loaded last. Its Leaf is set.
func (s *ServerCertificate) Current() *tls.Certificate { return s.current.Load() }

// Reload reads and checks the files again. New handshakes then use the new certificate. If Reload
// fails, the old certificate stays in use.
func (s *ServerCertificate) Reload() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	cert, err := loadKeyPair(s.certFile, s.keyFile, "server", x509.ExtKeyUsageServerAuth)
	if err == nil {
		s.current.Store(cert)
	}
	return withForeignAdvice(err, "server")
}

// LoadClientCertificate reads and checks a client's certificate, which any CA may have issued, and
// its key. certFile holds the certificate, followed by its intermediates.
func LoadClientCertificate(certFile, keyFile string) (*tls.Certificate, error) {
	cert, err := loadKeyPair(certFile, keyFile, "client", x509.ExtKeyUsageClientAuth)
	return cert, withForeignAdvice(err, "client")
}

// withForeignAdvice replaces the advice in err. The usual advice is to run `flotilla cert`, which
// does not help with files that another tool has made. The advice for an unreadable file, for a
// key's file mode and for a certificate that is not valid yet fits any file, and stays.
func withForeignAdvice(err error, side string) error {
	e, ok := errors.AsType[*Error](err)
	if ok && !slices.Contains([]Fault{FaultUnreadable, FaultKeyMode, FaultNotYetValid}, e.Fault) {
		e.advice = "give a valid " + side + " certificate and its key, both in PEM"
	}
	return err
}

// loadKeyPair reads a certificate chain and its key, and checks that the certificate is valid now
// and allows usage. side is "server" or "client", for errors.
func loadKeyPair(certFile, keyFile, side string, usage x509.ExtKeyUsage) (*tls.Certificate, error) {
	read := func() (*tls.Certificate, error) { return readKeyPair(certFile, keyFile, side, usage) }
	return readRenewed(read, certFile, keyFile)
}

func readKeyPair(certFile, keyFile, side string, usage x509.ExtKeyUsage) (*tls.Certificate, error) {
	chain, err := readCertificates(certFile)
	if err != nil {
		return nil, err
	}

	key, err := readKey(keyFile)
	if err != nil {
		return nil, err
	}

	i := slices.IndexFunc(chain, func(c *x509.Certificate) bool { return certifies(c, key) })
	if i < 0 {
		return nil, &Error{Fault: FaultKeyMismatch, Path: keyFile}
	}

	// chain[i] is the certificate of the key. Some tools write the root first, but TLS wants this
	// certificate first, so reverse the chain up to it.
	slices.Reverse(chain[:i+1])
	leaf := chain[0]
	if err := checkTime(leaf, certFile); err != nil {
		return nil, err
	}

	if !allowsUsage(leaf, usage) {
		return nil, &Error{
			Fault:  FaultWrongRole,
			Path:   certFile,
			Detail: "its extended key usage lacks " + side + "Auth",
		}
	}

	cert := &tls.Certificate{PrivateKey: key, Leaf: leaf}
	for _, c := range chain {
		cert.Certificate = append(cert.Certificate, c.Raw)
	}
	return cert, nil
}

// allowsUsage reports whether the extended key usages of c include usage.
func allowsUsage(c *x509.Certificate, usage x509.ExtKeyUsage) bool {
	// A certificate that lists no extended key usage may be used for anything.
	if len(c.ExtKeyUsage) == 0 && len(c.UnknownExtKeyUsage) == 0 {
		return true
	}
	// A client certificate with restricted rights has restrictedUsage in place of clientAuth.
	restricted := slices.ContainsFunc(c.UnknownExtKeyUsage, restrictedUsage.Equal)
	if restricted && usage == x509.ExtKeyUsageClientAuth {
		return true
	}
	return slices.Contains(c.ExtKeyUsage, usage) || slices.Contains(c.ExtKeyUsage, x509.ExtKeyUsageAny)
}
