package pki

import (
	"cmp"
	"crypto"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"flotilla/internal/sys/fileutil"
)

// toASCII undoes what editors do to ASCII text. It removes zero bytes, which turns UTF-16 into
// ASCII. It removes byte-order marks at any position, because bundles are made by joining files.
var toASCII = strings.NewReplacer("\x00", "", "\xef\xbb\xbf", "", "\xff\xfe", "", "\xfe\xff", "")

// toLines turns all line ends into "\n". It also inserts one between two PEM blocks that were
// joined without a line end.
var toLines = strings.NewReplacer("\r\n", "\n", "\r", "\n", "----------BEGIN", "-----\n-----BEGIN")

// pemBlocks returns the intact PEM blocks of a file and ignores the text around them. damage
// describes the first block that is not intact, and is nil if all are. pem.Decode would skip such a
// block silently, so the file is cut into blocks here, line by line.
func pemBlocks(data []byte) (blocks []*pem.Block, damage error) {
	var s pemScanner
	text := toLines.Replace(toASCII.Replace(string(data)))
	for i, line := range strings.Split(text, "\n") {
		unindented := strings.Join(strings.Fields(line), " ")
		s.scanLine(i+1, unindented)
	}
	s.noteOpenBlockDamaged()
	return s.blocks, s.damage
}

// pemScanner collects the PEM blocks in a sequence of lines.
type pemScanner struct {
	blocks []*pem.Block
	damage error // the first damage found

	// open says that a block has begun, at beginLine, and has not ended. text has its lines.
	open      bool
	beginLine int
	text      []byte
}

func (s *pemScanner) scanLine(number int, line string) {
	if strings.HasPrefix(line, "-----BEGIN") {
		s.noteOpenBlockDamaged() // the previous block lacks its END line
		s.open, s.beginLine, s.text = true, number, nil
	}
	s.text = append(s.text, line...)
	s.text = append(s.text, '\n')
	if strings.HasPrefix(line, "-----END") {
		s.endBlock(number)
	}
}

// endBlock decodes the block that ends at the given line.
func (s *pemScanner) endBlock(endLine int) {
	block, _ := pem.Decode(s.text)
	switch {
	case !s.open:
		s.damage = cmp.Or(s.damage, fmt.Errorf("the PEM block that ends at line %d has no BEGIN line", endLine))
	case block == nil:
		s.noteOpenBlockDamaged()
	default:
		s.blocks = append(s.blocks, block)
	}
	s.open, s.text = false, nil
}

// noteOpenBlockDamaged records the open block as damaged, if there is one.
func (s *pemScanner) noteOpenBlockDamaged() {
	if s.open && s.damage == nil {
		s.damage = fmt.Errorf("the PEM block at line %d is damaged or truncated", s.beginLine)
	}
}

// withPEMDamageNote adds to err a note on damaged PEM blocks in the files at paths. It modifies the
// *Error in err, and returns err.
//
// A file with a damaged block is still used if it also has an intact certificate. The loss of the
// damaged certificate then shows only later, for example as an unknown CA. The note is added only
// to the faults that such a loss can cause.
func withPEMDamageNote(err error, paths ...string) error {
	explainable := []Fault{FaultUnknownCA, FaultKeyMismatch, FaultName, FaultExpired, FaultExists}
	e, ok := errors.AsType[*Error](err)
	if !ok || !slices.Contains(explainable, e.Fault) {
		return err
	}
	for _, path := range paths {
		// Read the file again, only to find its damage. readFile wraps the error of its parser, so
		// Unwrap gives the damage that pemBlocks has found.
		_, err := readFile(path, anyMode, pemBlocks)
		if damage := errors.Unwrap(err); damage != nil {
			e.Detail = strings.TrimPrefix(fmt.Sprintf("%s; in %s, %v", e.Detail, filepath.Base(path), damage), "; ")
		}
	}
	return err
}

// notFound returns the error for a file that has no PEM block of the wanted kind. It says what the
// file holds instead.
func notFound(wanted string, data []byte, blocks []*pem.Block) error {
	found := ""
	switch {
	case len(blocks) > 0:
		found = fmt.Sprintf(": the file holds %.40q", blocks[0].Type)
	case len(data) == 0:
		return fmt.Errorf("no %s in PEM form found: %w", wanted, errEmptyFile)
	case strings.HasPrefix(string(data), "LS0tLS1CRUdJ"): // "-----BEGI" in base64
		found = ": the file is base64-encoded, decode it with `base64 -d`"
	case data[0] == 0x30 && strings.ContainsRune(string(data), 0x02):
		// The file begins an ASN.1 sequence (tag 0x30) and contains an integer (tag 0x02).
		found = ": the file looks like DER or PKCS #12, convert it with openssl"
	}
	return fmt.Errorf("no %s in PEM form found%s", wanted, found)
}

// parseCertificates returns the certificates of a PEM file. It is an error if there are none.
func parseCertificates(data []byte) ([]*x509.Certificate, error) {
	blocks, damage := pemBlocks(data)
	var certs []*x509.Certificate
	for _, block := range blocks {
		if block.Type != certBlock {
			continue
		}
		c, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, fmt.Errorf("certificate %d: %w", len(certs)+1, err)
		}
		certs = append(certs, c)
	}
	if len(certs) == 0 {
		return nil, cmp.Or(damage, notFound("certificate", data, blocks))
	}
	return certs, nil
}

// parseKey returns the first private key of a PEM file. Its errors leave out the parsers' texts,
// which may quote the secret.
func parseKey(data []byte) (crypto.Signer, error) {
	blocks, damage := pemBlocks(data)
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

		if signer, ok := key.(crypto.Signer); ok && err == nil {
			return signer, nil
		}
		if strings.HasSuffix(block.Type, keyBlock) {
			return nil, fmt.Errorf("the %.40q is not an RSA, Ed25519 or NIST-curve key in PKCS #8, PKCS #1 or SEC 1",
				block.Type)
		}
	}
	return nil, cmp.Or(damage, notFound("private key", data, blocks))
}

// anyMode is the checkMode of readFile that accepts all permissions.
func anyMode(fs.FileInfo) error { return nil }

func readCertificates(path string) ([]*x509.Certificate, error) {
	return readFile(path, anyMode, parseCertificates)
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
