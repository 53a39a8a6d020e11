package boltfile

import (
	"errors"
	"fmt"
	"io"
	"math"
	"os"
)

// PageSize is the only page size that Open supports. A file begins with two meta pages, each of
// which describes the file as of one transaction. bbolt records the page size in the meta pages
// themselves. Assuming a fixed size lets Open find the second even if the first is damaged.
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

	// maxDepth bounds the depth of a walk through a tree, so that a cycle of pages ends it. A tree
	// of 2^32 keys needs 6 levels.
	maxDepth = 16
)

// File reads one bbolt database file directly, without the bbolt library. It checks what it reads,
// and reports a malformed file as a *Damage. Its methods are safe for concurrent use.
//
// A bbolt file is an array of pages. The first two are meta pages, which transactions overwrite in
// turn. The valid one with the higher transaction number describes the current state, and is kept
// in meta. The other pages hold B+trees of branch and leaf pages.
type File struct {
	file Source
	path string
	size int64
	meta Meta
	// maxPageBytes bounds the bytes of one page, including the overflow pages that continue it.
	pageSize, maxPageBytes int64
	// lostMeta says that one meta page is invalid.
	lostMeta bool
}

// Damage is the error for a file whose content cannot be what bbolt has written.
type Damage struct {
	// Path is the path of the file. Key names the place of the damage in it, such as "meta", "page
	// 17" or "byte 4711".
	Path, Key string
	// Detail says what is wrong, in a few words.
	Detail string
}

// Error names the file, the place and the damage.
func (d *Damage) Error() string {
	return fmt.Sprintf("bbolt file %s at %s: %s", d.Path, d.Key, d.Detail)
}

// Open reads the meta pages of f and checks f's length against them. On success the File owns f.
// path is used only in messages. The error is a *Damage or an I/O error.
func Open(f *os.File, path string) (*File, error) {
	info, err := f.Stat()
	if err != nil {
		return nil, fmt.Errorf("stat log file: %w", err)
	}
	return loadFile(&File{
		file:         f,
		path:         path,
		size:         info.Size(),
		pageSize:     PageSize,
		maxPageBytes: math.MaxInt64,
	})
}

// Source holds the bytes of a File.
type Source interface {
	io.ReaderAt
	io.Closer
}

// OpenForeign is like Open, for a file of size bytes that another program wrote. pageSize must be
// from 1 KiB to 1 MiB. A large page continues in overflow pages. If it is longer than maxPage with
// those, it counts as damage.
func OpenForeign(f Source, size, pageSize, maxPage int64) (*File, error) {
	return loadFile(&File{
		file:         f,
		path:         "the file",
		size:         size,
		pageSize:     pageSize,
		maxPageBytes: maxPage,
	})
}

// loadFile returns f once its meta pages are read and checked.
func loadFile(f *File) (*File, error) {
	if err := f.load(); err != nil {
		return nil, err
	}
	return f, nil
}

// LastTx returns the number of the last transaction in the file. It comes from a meta page whose
// checksum was verified.
func (f *File) LastTx() uint64 { return f.meta.Tx }

// MetaAt returns the file offset of the meta page of LastTx. Transactions write the two meta pages
// in turn.
func (f *File) MetaAt() int64 { return int64(f.meta.Tx%2) * f.pageSize }

// Bytes returns the size of the part of the file that is in use.
func (f *File) Bytes() int64 { return int64(f.meta.Pages) * f.pageSize }

// LostMeta reports whether one of the two meta pages is invalid. If it was the newer one, the last
// transaction is missing.
func (f *File) LostMeta() bool { return f.lostMeta }

// Path returns the path given to Open.
func (f *File) Path() string { return f.path }

// load reads both meta pages, takes the newest valid one, and checks the file's length against it.
func (f *File) load() (err error) {
	var metas [2]Meta
	var valid [2]bool
	for i := range metas {
		metas[i], valid[i], err = f.readMeta(int64(i))
		if err != nil {
			return err
		}
	}

	newest := 0
	if !valid[0] || (valid[1] && metas[1].Tx > metas[0].Tx) {
		newest = 1
	}
	if !valid[newest] {
		return f.corrupt("meta", "both meta pages are invalid")
	}

	f.meta, f.lostMeta = metas[newest], !valid[1-newest]
	// A damaged count of pages may be so large that need has overflowed, so bound the count too.
	if need := int64(f.meta.Pages) * f.pageSize; f.meta.Pages > 1<<40 || f.size < need {
		return f.corrupt("meta", fmt.Sprintf("file has %d bytes, its meta pages need %d", f.size, need))
	}
	return nil
}

// readMeta reads meta page i and reports whether it is valid. An invalid or missing page is no
// error; only a failed read is.
func (f *File) readMeta(i int64) (Meta, bool, error) {
	m, err := ReadMeta(f.file, i*f.pageSize)
	if err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, ErrBadMeta) {
		return Meta{}, false, fmt.Errorf("read meta page of %s: %w", f.path, err)
	}
	return m, err == nil && m.Version == version && m.PageSize == f.pageSize, nil
}

func (f *File) corrupt(key, detail string) *Damage {
	return &Damage{Path: f.path, Key: key, Detail: detail}
}

// Close closes the file.
func (f *File) Close() error { return f.file.Close() }

// Read reads n bytes at off, which must lie within the pages in use.
func (f *File) Read(off, n int64) ([]byte, error) {
	b := make([]byte, n)
	if _, err := f.file.ReadAt(b, off); err != nil {
		if errors.Is(err, io.EOF) {
			return nil, f.corrupt(fmt.Sprintf("byte %d", off), "file is truncated")
		}
		return nil, fmt.Errorf("read %s: %w", f.path, err)
	}
	return b, nil
}
