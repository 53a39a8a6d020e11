package etcdfile

import (
	"bufio"
	"bytes"
	"compress/flate"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"os"
	"strings"

	"flotilla/raft/logstore/boltfile"
)

const (
	// bufferBytes holds both meta pages at any page size.
	bufferBytes = 256 << 10
	minPageSize = 1 << 10
	maxPageSize = 64 << 10
	maxPages    = 1 << 32
	// maxSlack bounds what follows the pages in use. bbolt grows a live database ahead of need.
	maxSlack = 1 << 30
	// sector divides the length of every database, so the remainder tells whether a checksum
	// follows.
	sector = 512
)

// formats are files that people mistake for a snapshot, by the bytes at an offset.
var formats = []struct {
	at          int
	magic, what string
}{
	{0, "PK\x03\x04", "a zip archive: unpack it first"},
	{257, "ustar", "a tar archive: unpack it first"},
	{0, "\x28\xb5\x2f\xfd", "compressed with zstd: unpack it first"},
	{0, "\xfd7zXZ", "compressed with xz: unpack it first"},
	{0, "BZh", "compressed with bzip2: unpack it first"},
	{0, "SQLite format", "an SQLite database, not a snapshot of etcd"},
	{0, "FLTA", "a backup of a flotilla cluster: use flotilla keyspace restore --from, or flotilla cluster restore"},
	{0, "FLTS", "a snapshot of a flotilla group, not of etcd"},
}

// tempDatabase is a database in a temporary file.
type tempDatabase struct {
	*os.File
	ctx            context.Context // of the one import
	size, pageSize int64
	hasChecksum    bool // whether it came with a checksum
	ahead          readAhead
}

// ReadAt fails once the import has ended, which stops every walk through the database.
func (c *tempDatabase) ReadAt(b []byte, off int64) (int, error) {
	if err := c.ctx.Err(); err != nil {
		return 0, err
	}
	return c.ahead.readAt(c.File, b, off)
}

// receive reads r to its end, and keeps the pages in use.
func (c *tempDatabase) receive(r io.Reader, dir string) error {
	in := bufio.NewReaderSize(r, bufferBytes)
	magic, err := in.Peek(2)
	if err != nil && err != io.EOF {
		return err
	}
	if string(magic) != "\x1f\x8b" {
		return c.copy(in, dir)
	}

	unpacked, err := gzip.NewReader(in)
	if err == nil {
		err = c.copy(bufio.NewReaderSize(unpacked, bufferBytes), dir)
	}

	var corrupt flate.CorruptInputError
	switch {
	case errors.Is(err, io.ErrUnexpectedEOF):
		return Fault("the gzip file is truncated")
	case errors.Is(err, gzip.ErrChecksum), errors.Is(err, gzip.ErrHeader), errors.As(err, &corrupt):
		return faultf("the gzip file is damaged: %v", err)
	}
	return err
}

func (c *tempDatabase) copy(in *bufio.Reader, dir string) error {
	start, err := in.Peek(2 * maxPageSize)
	if err != nil && err != io.EOF {
		return err
	}
	if err := c.measure(start); err != nil {
		return err
	}

	sum := sha256.New()
	var done int64
	for ; ; done += bufferBytes {
		if done%stepBytes == 0 {
			if err := errors.Join(c.ctx.Err(), checkFreeSpace(dir, max(c.size-done, 0))); err != nil {
				return err
			}
		}

		b, end := in.Peek(bufferBytes)
		if end != nil && end != io.EOF {
			return end
		}

		whole := len(b) - len(b)%sector
		sum.Write(b[:whole])
		if _, err := c.Write(b[:min(int64(whole), max(c.size-done, 0))]); err != nil {
			return err
		}
		if end != nil || done > c.size+maxSlack {
			return c.checkEnd(done+int64(len(b)), b[whole:], sum.Sum(nil))
		}
		_, _ = in.Discard(len(b)) // they are buffered
	}
}

// measure takes the sizes from the meta pages at the start of a file. Both must be intact, because
// either may be the newer one.
func (c *tempDatabase) measure(start []byte) error {
	r := bytes.NewReader(start)
	m, err := boltfile.ReadMeta(r, 0)
	if err != nil {
		return describeFormat(start)
	}
	if m.PageSize < minPageSize || m.PageSize > maxPageSize {
		return faultf("the file has pages of %d bytes, which etcd does not write", m.PageSize)
	}

	second, err := boltfile.ReadMeta(r, m.PageSize)
	if err == io.EOF {
		return faultf("the file is truncated: it has %d bytes", len(start))
	}
	if err != nil || second.PageSize != m.PageSize || max(m.Pages, second.Pages) > maxPages {
		return Fault("the file is damaged in its second page")
	}
	c.pageSize = m.PageSize
	c.size = int64(max(m.Pages, second.Pages)) * m.PageSize
	return nil
}

// describeFormat names the format of a file that does not begin like a database.
func describeFormat(start []byte) error {
	if len(start) == 0 {
		return Fault("the file is empty")
	}
	for _, f := range formats {
		if strings.HasPrefix(string(start[min(f.at, len(start)):]), f.magic) {
			return Fault("the file is " + f.what)
		}
	}
	return Fault("the file is not a snapshot of etcd, or its first page is damaged")
}

// checkEnd validates a file by its length and by tail, the bytes after its last whole sector.
func (c *tempDatabase) checkEnd(length int64, tail, sum []byte) error {
	c.hasChecksum = len(tail) > 0
	switch {
	case length < c.size, c.hasChecksum && length < c.size+sha256.Size:
		return faultf("the file is truncated: it has %d of %d bytes", length, c.size+sha256.Size)
	case c.hasChecksum && len(tail) != sha256.Size, length > c.size+maxSlack:
		return faultf("the file is damaged: the %d bytes after its database are not a checksum", length-c.size)
	case c.hasChecksum && !bytes.Equal(tail, sum):
		return Fault("the file is damaged: its SHA-256 checksum does not match")
	}
	return nil
}
