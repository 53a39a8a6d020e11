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
	// bufferBytes is the size of the read buffer. It holds the first two pages of a database
	// (bbolt's meta pages) at any page size.
	bufferBytes = 256 << 10
	minPageSize = 1 << 10
	maxPageSize = 64 << 10
	maxPages    = 1 << 32
	// maxSlack is the maximum size of the unused space after a database's last page. There is such
	// space because bbolt grows the file of a running database in advance.
	maxSlack = 1 << 30
	// The length of every database is a multiple of sector. So if a file is 32 bytes longer than
	// such a multiple, it ends with a checksum.
	sector = 512
	// gzipMagic begins a gzip file.
	gzipMagic = "\x1f\x8b"
)

// formats lists kinds of files that people mistake for a snapshot of etcd. Each entry has an
// offset, the magic bytes that such a file has there, and a description for the error.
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

// tempDatabase is a copy, in a temporary file, of a snapshot of etcd that is being imported. The
// snapshot arrives as a stream, but reading its keys needs random access.
//
// A snapshot of etcd is a database file of bbolt, and may have a SHA-256 checksum appended. It has
// these parts:
//
//  1. Two meta pages, which give the size of a page and the number of pages in use.
//  2. The other pages in use. The temporary file ends here, after size bytes.
//  3. Perhaps unused space, called slack.
//  4. Perhaps the 32 bytes of the checksum, which covers all that comes before.
type tempDatabase struct {
	*os.File
	ctx            context.Context // the context of the import
	size, pageSize int64
	hasChecksum    bool // whether the snapshot had a checksum
	ahead          readAhead
}

// ReadAt reads from the temporary file. It fails once db.ctx has ended, so that any walk through
// the database stops when the import is cancelled.
func (db *tempDatabase) ReadAt(b []byte, off int64) (int, error) {
	if err := db.ctx.Err(); err != nil {
		return 0, err
	}
	return db.ahead.readAt(db.File, b, off)
}

// receive reads a snapshot from r to its end, and writes the pages that are in use to the temporary
// file. It unpacks gzip if necessary. dir is the file's directory, whose free space is checked.
func (db *tempDatabase) receive(r io.Reader, dir string) error {
	in := bufio.NewReaderSize(r, bufferBytes)
	magic, err := in.Peek(len(gzipMagic))
	if err != nil && err != io.EOF {
		return err
	}
	if string(magic) != gzipMagic {
		return db.copy(in, dir)
	}

	unpacked, err := gzip.NewReader(in)
	if err == nil {
		err = db.copy(bufio.NewReaderSize(unpacked, bufferBytes), dir)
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

// copy writes the database's pages from in to the temporary file, and verifies the checksum after
// them, if there is one.
func (db *tempDatabase) copy(in *bufio.Reader, dir string) error {
	// The first two pages are bbolt's meta pages, which give the database's size.
	start, err := in.Peek(2 * maxPageSize)
	if err != nil && err != io.EOF {
		return err
	}
	if err := db.readSizes(start); err != nil {
		return err
	}

	sum := sha256.New()
	var done int64
	for ; ; done += bufferBytes {
		// Now and then, check that the rest of the database still fits on the disk.
		if done%stepBytes == 0 {
			if err := errors.Join(db.ctx.Err(), checkFreeSpace(dir, max(db.size-done, 0))); err != nil {
				return err
			}
		}

		b, readErr := in.Peek(bufferBytes)
		if readErr != nil && readErr != io.EOF {
			return readErr
		}

		// Hash all whole sectors, but store only those within the database's size. Bytes beyond the
		// last whole sector of the file are the checksum.
		sectorBytes := len(b) - len(b)%sector
		sum.Write(b[:sectorBytes])
		if _, err := db.Write(b[:min(int64(sectorBytes), max(db.size-done, 0))]); err != nil {
			return err
		}
		// Stop if the file has ended (readErr is io.EOF), or is far too long.
		if readErr != nil || done > db.size+maxSlack {
			return db.checkEnd(done+int64(len(b)), b[sectorBytes:], sum.Sum(nil))
		}
		_, _ = in.Discard(len(b)) // cannot fail, because the bytes are buffered
	}
}

// readSizes sets db.size and db.pageSize from the two meta pages at the start of a file. Both pages
// must be intact, because either may be the newer one.
func (db *tempDatabase) readSizes(start []byte) error {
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
	db.pageSize = m.PageSize
	db.size = int64(max(m.Pages, second.Pages)) * m.PageSize
	return nil
}

// describeFormat returns the error for a file that does not begin like a database. It names the
// file's format if it recognizes one.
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

// checkEnd validates the end of a file of the given length. tail has the bytes after its last whole
// sector, which must be none or the checksum. sum is the checksum that was computed over the
// sectors.
func (db *tempDatabase) checkEnd(length int64, tail, sum []byte) error {
	db.hasChecksum = len(tail) > 0
	expected := db.size
	if db.hasChecksum {
		expected += sha256.Size
	}
	if length < expected {
		return faultf("the file is truncated: it has %d of %d bytes", length, db.size+sha256.Size)
	}
	oddTail := db.hasChecksum && len(tail) != sha256.Size
	if oddTail || length > db.size+maxSlack {
		return faultf("the file is damaged: the %d bytes after its database are not a checksum", length-db.size)
	}
	if db.hasChecksum && !bytes.Equal(tail, sum) {
		return Fault("the file is damaged: its SHA-256 checksum does not match")
	}
	return nil
}
