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
	n, m := binary.NativeEndian, page[pageHeader:]
	sum := fnv.New64a()
	sum.Write(m[:56])
	if n.Uint32(m) != magic || n.Uint64(m[56:]) != sum.Sum64() {
		return Meta{}, ErrBadMeta
	}
	return Meta{
		Version: n.Uint32(m[4:]), PageSize: int64(n.Uint32(m[8:])),
		Root: n.Uint64(m[16:]), Pages: n.Uint64(m[40:]), Tx: n.Uint64(m[48:]),
	}, nil
}
