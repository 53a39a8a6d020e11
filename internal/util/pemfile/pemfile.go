// Package pemfile is flotilla's only reader of PEM. It reads a file as people save it: with any
// line ends, byte-order marks, UTF-16, indentation, text between the blocks, or joined to another
// file without a line end.
//
// It never passes over a block, as [pem.Decode] and its callers in the standard library do if the
// block is damaged. A certificate that is skipped would be missing from a revocation, or from the
// trusted CAs. Errors name a line and never quote it, because the file may hold a key.
package pemfile

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"regexp"
	"strings"
)

// ErrEmpty says that a file has no bytes, as while it is being written.
var ErrEmpty = errors.New("the file is empty")

var (
	// toASCII undoes what editors do to ASCII text. Removing zero bytes turns UTF-16 into ASCII.
	// Byte-order marks go at any position, because bundles are made by joining files.
	toASCII = strings.NewReplacer("\x00", "", "\xef\xbb\xbf", "", "\xff\xfe", "", "\xfe\xff", "")
	toLF    = strings.NewReplacer("\r\n", "\n", "\r", "\n")

	// commentedOut matches a marker that the user has disabled with "#". Without its markers, a
	// block is only text.
	commentedOut = regexp.MustCompile(`(?m)^#[# ]*-----(BEGIN|END) .*$`)
	// marker matches the BEGIN or END of a block anywhere in a line, because YAML may have folded
	// the block. It also matches one whose dashes are damaged, so that its block is not overlooked.
	// A BEGIN that shares its dashes with the marker before it becomes part of that marker, which
	// is then damaged.
	marker = regexp.MustCompile(`-----(?:BEGIN|END)(?: [^-\n]+-----(?:-{0,4}BEGIN)?)?|(?:BEGIN|END) CERTIFICATE`)
	// derStart matches what certificates, keys and PKCS #12 files begin with in DER: a sequence
	// (0x30) with its length, and then a small integer (0x02 0x01), the version.
	derStart = regexp.MustCompile(`(?s)\x30.{1,9}\x02\x01`)
)

// Block is a PEM block, and the number of the line at which it begins.
type Block struct {
	*pem.Block
	Line int
}

// Blocks returns all blocks of a file. It fails if one is damaged, or if there is none.
func Blocks(file []byte) (blocks []Block, _ error) {
	text := normalize(file)
	markers := marker.FindAllStringIndex(text, -1)
	line, counted := 1, 0
	for ; len(markers) > 0; markers = markers[2:] {
		begin := markers[0]
		line += strings.Count(text[counted:begin[0]], "\n")
		counted = begin[0]

		var block *pem.Block
		if len(markers) > 1 {
			end := markers[1]
			body := strings.TrimSpace(text[begin[1]:end[0]])
			block, _ = pem.Decode([]byte(text[begin[0]:begin[1]] + "\n" + body + "\n" + text[end[0]:end[1]]))
		}
		if block == nil {
			return nil, fmt.Errorf("the PEM block at line %d is damaged or truncated", line)
		}
		blocks = append(blocks, Block{block, line})
	}

	switch {
	case len(file) == 0:
		return nil, ErrEmpty
	case derStart.MatchString(text):
		return nil, errors.New("the file has DER or PKCS #12 in place of PEM, convert it with openssl")
	case strings.Contains(text, "LS0tLS1CRUdJ"): // "-----BEGI" in base64
		return nil, errors.New("the file is base64-encoded, decode it with `base64 -d`")
	case len(blocks) == 0:
		return nil, errors.New("there is no certificate or key in PEM form, which begins with -----BEGIN")
	}
	return blocks, nil
}

// normalize returns a file as plain lines without indentation. Each line keeps its number.
func normalize(file []byte) string {
	lines := strings.Split(toLF.Replace(toASCII.Replace(string(file))), "\n")
	for i, line := range lines {
		lines[i] = strings.Join(strings.Fields(line), " ")
	}
	return commentedOut.ReplaceAllString(strings.Join(lines, "\n"), "")
}

// Certificates returns all certificates of a file, of which there must be at least one. The file
// may also hold other things, such as a key.
func Certificates(file []byte) (certs []*x509.Certificate, _ error) {
	blocks, err := Blocks(file)
	if err != nil {
		return nil, err
	}
	for _, block := range blocks {
		switch kind := strings.ToUpper(block.Type); {
		case kind == "CERTIFICATE":
			c, err := x509.ParseCertificate(block.Bytes)
			if err != nil {
				return nil, fmt.Errorf("the certificate at line %d: %w", block.Line, err)
			}
			certs = append(certs, c)
		case strings.HasSuffix(kind, "CERTIFICATE"), strings.HasPrefix(kind, "PKCS"), kind == "CMS":
			return nil, fmt.Errorf("the %.40q at line %d is not a plain certificate, convert it with openssl",
				kind, block.Line)
		}
	}
	if len(certs) == 0 {
		return nil, fmt.Errorf("there is no certificate: the file holds %.40q", blocks[0].Type)
	}
	return certs, nil
}

// CertificatesOrDER is like Certificates, but also reads a file in DER.
func CertificatesOrDER(file []byte) ([]*x509.Certificate, error) {
	if certs, err := x509.ParseCertificates(file); err == nil && len(certs) > 0 {
		return certs, nil
	}
	return Certificates(file)
}

// AddTo adds all certificates of a file to pool. It adds none if Certificates fails.
func AddTo(pool *x509.CertPool, file []byte) error {
	certs, err := Certificates(file)
	for _, c := range certs {
		pool.AddCert(c)
	}
	return err
}

// KeyPair is [tls.X509KeyPair] for files that Blocks reads.
func KeyPair(certFile, keyFile []byte) (tls.Certificate, error) {
	var clean [2][]byte
	for i, file := range [][]byte{certFile, keyFile} {
		blocks, err := Blocks(file)
		if err != nil {
			return tls.Certificate{}, err
		}
		for _, block := range blocks {
			clean[i] = append(clean[i], pem.EncodeToMemory(block.Block)...)
		}
	}
	return tls.X509KeyPair(clean[0], clean[1])
}
