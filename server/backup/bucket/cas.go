package bucket

import (
	"crypto/x509"
	"fmt"

	"golang.org/x/crypto/x509roots/fallback/bundle"

	"flotilla/internal/util/pemfile"
	"flotilla/internal/util/textutil"
)

const (
	// caBundleEnv is the variable that names a file of further CAs, as it does for Amazon's tools.
	caBundleEnv = "AWS_CA_BUNDLE"
	// maxBundle bounds the size of that file. All public CAs together have some 250 KiB.
	maxBundle = 4 << 20
)

// trustedCAs returns the CAs that may sign a server's certificate: the system's, and those in the
// file that caBundleEnv names. It modifies the pool system. If that pool is nil or empty, as in a
// container image with nothing but the program, the built-in public CAs take its location.
func trustedCAs(system *x509.CertPool) (pool *x509.CertPool, err error) {
	pool = system
	if pool == nil || pool.Equal(x509.NewCertPool()) {
		pool, err = publicCAs()
		if err != nil {
			return nil, err
		}
	}

	path := getenv(caBundleEnv)
	if path == "" {
		return pool, nil
	}

	text, err := textutil.ReadFile(path, maxBundle)
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", caBundleEnv, err)
	}

	// Accept an empty file, which is what an optional mount leaves.
	if text == "" {
		return pool, nil
	}
	blocks, err := pemfile.Blocks([]byte(text))
	if err != nil {
		return nil, fmt.Errorf("%s names %s: %w", caBundleEnv, path, err)
	}
	// A system's bundle may have a CA that Go rejects, and that no bucket needs.
	hasCA := false
	for _, block := range blocks {
		if ca, err := x509.ParseCertificate(block.Bytes); err == nil {
			pool.AddCert(ca)
			hasCA = true
		}
	}
	if !hasCA {
		return nil, fmt.Errorf("%s names %s, which has no certificate in PEM", caBundleEnv, path)
	}
	return pool, nil
}

// publicCAs returns Mozilla's list of CAs, which is built into the program. The usual way to use it
// is to import x509roots/fallback, but that package would parse the list at the start of every
// command.
func publicCAs() (*x509.CertPool, error) {
	pool := x509.NewCertPool()
	for root := range bundle.Roots() {
		certificate, err := x509.ParseCertificate(root.Certificate)
		if err != nil {
			return nil, fmt.Errorf("read the system's CAs: %w", err)
		}
		pool.AddCertWithConstraint(certificate, root.Constraint)
	}
	return pool, nil
}
