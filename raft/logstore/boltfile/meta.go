package boltfile

import (
	"encoding/binary"
	"errors"
	"hash/fnv"
	"io"
)

// MetaBytes is how much of a meta page is used. After the page header come magic, version, page
// size, flags, root page, sequence, freelist page, page count, transaction, and an FNV-64a sum of
// these. Numbers are in the machine's byte order.
const MetaBytes = pageHeader + 64

// These are the offsets of a meta page's fields, from the end of the page header. The magic is at
// 0, and the checksum covers all fields before it.
const (
	metaVersionAt  = 4
	metaPageSizeAt = 8
	metaRootAt     = 16
	metaPagesAt    = 40
	metaTxAt       = 48
	metaChecksumAt = 56
)

// ErrBadMeta means that a meta page is damaged, or that the file is no bbolt file.
var ErrBadMeta = errors.New("magic or checksum differs")

// Meta is the content of a meta page. A bbolt file begins with two of them.
type Meta struct {
	Version  uint32
	PageSize int64
	Root     uint64 // page of the root bucket
	Pages    uint64 // number of pages in use
	Tx       uint64 // number of the last transaction
}

// ReadMeta reads and verifies the meta page at off. Errors: ErrBadMeta, io.EOF if the file is too
// short, and those of r.
func ReadMeta(r io.ReaderAt, off int64) (Meta, error) {
	var page [MetaBytes]byte
	if _, err := r.ReadAt(page[:], off); err != nil {
		return Meta{}, err
	}
	order := binary.NativeEndian
	fields := page[pageHeader:]
	sum := fnv.New64a()
	sum.Write(fields[:metaChecksumAt])
	if order.Uint32(fields) != magic || order.Uint64(fields[metaChecksumAt:]) != sum.Sum64() {
		return Meta{}, ErrBadMeta
	}
	return Meta{
		Version:  order.Uint32(fields[metaVersionAt:]),
		PageSize: int64(order.Uint32(fields[metaPageSizeAt:])),
		Root:     order.Uint64(fields[metaRootAt:]),
		Pages:    order.Uint64(fields[metaPagesAt:]),
		Tx:       order.Uint64(fields[metaTxAt:]),
	}, nil
}
