package boltfile

import (
	"errors"
	"fmt"
	"io"
	"math"
	"os"
)

// PageSize is the only page size that Open supports. Fixing it locates the second meta page even if
// the first is damaged.
const PageSize = 4096

const (
	magic   = 0xED0CDAED
	version = 2

	branchPage = 0x01
	leafPage   = 0x02
	bucketFlag = 0x01

	pageHeader   = 16
	elementBytes = 16
	bucketHeader = 16

	// maxDepth bounds the walk through a file's pages: 2^32 keys need 6 levels, a cycle needs more.
	maxDepth = 16
)

// File is one bbolt file. Its methods are safe for concurrent use.
type File struct {
	file Source
	path string
	size int64
	meta Meta
	// maxPage bounds a page with its overflow.
	pageSize, maxPage int64
	// lostMeta says that one meta page is invalid.
	lostMeta bool
}

// Damage says that the file is not what bbolt has written.
type Damage struct {
	// Path is the file's, Key names the location: "meta", "page 17", "byte 4711".
	Path, Key string
	// Detail says what is wrong, in a few words.
	Detail string
}

// Error names file, location and fault.
func (d *Damage) Error() string {
	return fmt.Sprintf("bbolt file %s at %s: %s", d.Path, d.Key, d.Detail)
}

// Open reads the meta pages of f and checks f's length against them. On success the File owns f.
// path is only for messages. Errors: *Damage and I/O errors.
func Open(f *os.File, path string) (*File, error) {
	info, err := f.Stat()
	if err != nil {
		return nil, fmt.Errorf("stat log file: %w", err)
	}
	return loaded(&File{
		file:     f,
		path:     path,
		size:     info.Size(),
		pageSize: PageSize,
		maxPage:  math.MaxInt64,
	})
}

// Source holds the bytes of a File.
type Source interface {
	io.ReaderAt
	io.Closer
}

// OpenForeign is Open for a file of size bytes that another program wrote, with pages of pageSize,
// from 1 KiB to 1 MiB. A page that is longer than maxPage with its overflow counts as damage.
func OpenForeign(f Source, size, pageSize, maxPage int64) (*File, error) {
	return loaded(&File{
		file:     f,
		path:     "the file",
		size:     size,
		pageSize: pageSize,
		maxPage:  maxPage,
	})
}

func loaded(p *File) (*File, error) {
	if err := p.load(); err != nil {
		return nil, err
	}
	return p, nil
}

// LastTx is the number of the last transaction in the file. The meta page that says so has a
// checksum.
func (p *File) LastTx() uint64 { return p.meta.Tx }

// MetaAt returns the file offset of the meta page of LastTx.
func (p *File) MetaAt() int64 { return int64(p.meta.Tx%2) * p.pageSize }

// Bytes is how much of the file is in use.
func (p *File) Bytes() int64 { return int64(p.meta.Pages) * p.pageSize }

// LostMeta reports whether one of the two meta pages is invalid. If it was the newer one, the last
// transaction is missing.
func (p *File) LostMeta() bool { return p.lostMeta }

// Path returns the path given to Open.
func (p *File) Path() string { return p.path }

func (p *File) load() (err error) {
	var metas [2]Meta
	var valid [2]bool
	for i := range metas {
		metas[i], valid[i], err = p.readMeta(int64(i))
		if err != nil {
			return err
		}
	}

	newest := 0
	if !valid[0] || valid[1] && metas[1].Tx > metas[0].Tx {
		newest = 1
	}
	if !valid[newest] {
		return p.corrupt("meta", "both meta pages are invalid")
	}

	p.meta, p.lostMeta = metas[newest], !valid[1-newest]
	if need := int64(p.meta.Pages) * p.pageSize; p.meta.Pages > 1<<40 || p.size < need {
		return p.corrupt("meta", fmt.Sprintf("file has %d bytes, its meta pages need %d", p.size, need))
	}
	return nil
}

// readMeta reads meta page i and reports whether it is valid. It returns only I/O errors.
func (p *File) readMeta(i int64) (Meta, bool, error) {
	m, err := ReadMeta(p.file, i*p.pageSize)
	if err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, ErrBadMeta) {
		return Meta{}, false, fmt.Errorf("read meta page of %s: %w", p.path, err)
	}
	return m, err == nil && m.Version == version && m.PageSize == p.pageSize, nil
}

func (p *File) corrupt(key, detail string) *Damage {
	return &Damage{Path: p.path, Key: key, Detail: detail}
}

// Close closes the file.
func (p *File) Close() error { return p.file.Close() }

// Read reads n bytes at off, which must lie within the pages in use.
func (p *File) Read(off, n int64) ([]byte, error) {
	b := make([]byte, n)
	if _, err := p.file.ReadAt(b, off); err != nil {
		if errors.Is(err, io.EOF) {
			return nil, p.corrupt(fmt.Sprintf("byte %d", off), "file is truncated")
		}
		return nil, fmt.Errorf("read %s: %w", p.path, err)
	}
	return b, nil
}
