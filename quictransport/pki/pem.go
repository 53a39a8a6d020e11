package pki

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/rsa"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
	"syscall"

	"flotilla/internal/sys/fileutil"
	"flotilla/internal/util/pemfile"
)

// parseKey returns the first private key of a PEM file. Its errors leave out the parsers' texts,
// which may quote the secret.
func parseKey(data []byte) (crypto.Signer, error) {
	blocks, err := pemfile.Blocks(data)
	if err != nil {
		return nil, err
	}
	for _, block := range blocks {
		// PKCS #8 marks an encrypted key in the block's type, and older formats in a header.
		if strings.Contains(block.Type+block.Headers["Proc-Type"], "ENCRYPTED") {
			return nil, errors.New("the key has a passphrase, remove it with `openssl pkey`")
		}
		key, err := x509.ParsePKCS8PrivateKey(block.Bytes)
		if err != nil {
			key, err = x509.ParseECPrivateKey(block.Bytes)
		}
		if err != nil {
			key, err = x509.ParsePKCS1PrivateKey(block.Bytes)
		}

		// Go also reads ML-DSA keys, with which a node cannot sign the tokens of etcd's users.
		switch key.(type) {
		case *rsa.PrivateKey, *ecdsa.PrivateKey, ed25519.PrivateKey:
			if err == nil {
				return key.(crypto.Signer), nil
			}
		}
		if strings.HasSuffix(block.Type, keyBlock) {
			return nil, fmt.Errorf("the %.40q is not an RSA, Ed25519 or NIST-curve key in PKCS #8, PKCS #1 or SEC 1",
				block.Type)
		}
	}
	return nil, fmt.Errorf("there is no private key: the file holds %.40q", blocks[0].Type)
}

// anyMode is the checkMode of readFile that accepts all permissions.
func anyMode(fs.FileInfo) error { return nil }

func readCertificates(path string) ([]*x509.Certificate, error) {
	return readFile(path, anyMode, pemfile.Certificates)
}

func readKey(path string) (crypto.Signer, error) {
	return readFile(path, fileutil.CheckSecret, parseKey)
}

// readFile reads the file at path, and returns what parse makes of it. It fails if the file is
// larger than maxFile, or if checkMode refuses its permissions.
func readFile[T any](path string, checkMode func(fs.FileInfo) error, parse func([]byte) (T, error)) (T, error) {
	var none T
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return none, &Error{Fault: FaultMissing, Path: path}
	}
	if errors.Is(err, syscall.ENOTDIR) {
		return none, &Error{
			Fault:  FaultUnreadable,
			Path:   path,
			Cause:  err,
			advice: "name the directory that holds the files, not one of them",
		}
	}
	if err != nil {
		return none, &Error{Fault: FaultUnreadable, Path: path, Cause: err}
	}

	info, statErr := f.Stat() // on the descriptor, so the mode belongs to the file that is read
	data, readErr := io.ReadAll(io.LimitReader(f, maxFile+1))
	if err := errors.Join(statErr, readErr, f.Close()); err != nil {
		return none, &Error{Fault: FaultUnreadable, Path: path, Cause: err}
	}
	if err := checkMode(info); err != nil {
		return none, &Error{Fault: FaultKeyMode, Path: path, Detail: err.Error()}
	}
	if len(data) > maxFile {
		return none, &Error{
			Fault:  FaultMalformed,
			Path:   path,
			Detail: fmt.Sprintf("larger than %d bytes", maxFile),
		}
	}

	v, err := parse(data)
	if err != nil {
		return none, &Error{Fault: FaultMalformed, Path: path, Cause: err}
	}
	return v, nil
}
