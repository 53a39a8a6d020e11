// Package checksum frames the small files of a data directory. Such a file begins with the CRC-32
// of its body, in four bytes, big-endian. The body follows.
package checksum

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
)

// Polynomial is the polynomial of a file's CRC. The file does not name it, so it is a part of the
// file's format, and must never change.
type Polynomial uint32

// Released files use these polynomials. Use Castagnoli for a new file.
const (
	Castagnoli Polynomial = crc32.Castagnoli
	IEEE       Polynomial = crc32.IEEE
)

// ErrMismatch says that a file's checksum is missing, or does not match its body.
var ErrMismatch = errors.New("the checksum differs")

// Prepend returns the content of a file with this body.
func (p Polynomial) Prepend(body []byte) []byte {
	return append(binary.BigEndian.AppendUint32(nil, p.sum(body)), body...)
}

// Verify returns the body of a file with this content, or ErrMismatch.
func (p Polynomial) Verify(content []byte) (body []byte, _ error) {
	if len(content) < crc32.Size {
		return nil, ErrMismatch
	}
	body = content[crc32.Size:]
	if binary.BigEndian.Uint32(content) != p.sum(body) {
		return nil, ErrMismatch
	}
	return body, nil
}

// sum returns the CRC of b. MakeTable builds the table of either polynomial only once.
func (p Polynomial) sum(b []byte) uint32 { return crc32.Checksum(b, crc32.MakeTable(uint32(p))) }
