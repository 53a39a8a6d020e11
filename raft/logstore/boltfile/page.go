package boltfile

import (
	"bytes"
	"encoding/binary"
	"fmt"
)

// Page is one page of a bbolt file, together with the overflow pages that continue it.
//
// bbolt stores each bucket, a named map of keys, as a tree of pages. A branch page has the first
// key and the page number of each child. A leaf page has keys and values, and a value may be a
// nested bucket. A small bucket has no page of its own: its only page lies inline, within its value
// in the parent's leaf.
//
// The layout follows, with sizes in bytes. Numbers are in the machine's byte order:
//
//	header (16)          id u64, flags u16, count u16, overflow u32
//	branch element (16)  pos u32, key length u32, child page u64
//	leaf element (16)    flags u32, pos u32, key length u32, value length u32
//
// The header is followed by count elements. pos is the distance from an element to its key, and in
// a leaf the value follows the key.
type Page struct {
	file   *File
	id     uint64
	start  int64 // the page's offset in the file
	length int64
	// buf holds at least the beginning of the page. The rest is read on demand.
	buf    []byte
	inline bool
	branch bool
	count  int
}

// page reads page id, without its overflow pages, and checks its header. It reads into buf if that
// is large enough.
func (f *File) page(id uint64, buf []byte) (Page, error) {
	// Pages 0 and 1 are the meta pages.
	if id < 2 || id >= f.meta.Pages {
		return Page{}, f.corrupt(pageKey(id), "page number out of bounds")
	}
	pg := Page{file: f, id: id, start: int64(id) * f.pageSize, length: f.pageSize}
	if int64(cap(buf)) < f.pageSize {
		buf = make([]byte, f.pageSize)
	}

	pg.buf = buf[:f.pageSize]
	if _, err := f.file.ReadAt(pg.buf, pg.start); err != nil {
		return Page{}, fmt.Errorf("read page %d of %s: %w", id, f.path, err)
	}

	order := binary.NativeEndian
	// overflow is the number of further pages that belong to this one.
	overflow := uint64(order.Uint32(pg.buf[12:]))
	if order.Uint64(pg.buf) != id || id+overflow >= f.meta.Pages {
		return Page{}, f.corrupt(pageKey(id), "page header is wrong")
	}

	pg.length += int64(overflow) * f.pageSize
	if pg.length > f.maxPageBytes {
		return Page{}, f.corrupt(pageKey(id), "page is too long")
	}
	return pg, pg.parseHeader()
}

// parseHeader reads the kind and the number of elements from the page's header. It fails if the
// page is neither a branch nor a leaf, or if that many elements do not fit into it.
func (pg *Page) parseHeader() error {
	order := binary.NativeEndian
	flags := order.Uint16(pg.buf[8:])
	pg.count = int(order.Uint16(pg.buf[10:]))
	pg.branch = flags == branchPage
	if (!pg.branch && flags != leafPage) || pageHeader+int64(pg.count)*elementBytes > pg.length {
		return pg.file.corrupt(pageKey(pg.id), "page kind or count is wrong")
	}
	return nil
}

// Start returns the page's offset in the file.
func (pg *Page) Start() int64 { return pg.start }

func pageKey(id uint64) string { return fmt.Sprintf("page %d", id) }

// fill reads the whole page into buf, unless the page is in memory already. It returns buf, or a
// larger buffer that has replaced it, so that the caller can reuse it.
func (pg *Page) fill(buf []byte) ([]byte, error) {
	if int64(len(pg.buf)) >= pg.length {
		return buf, nil
	}
	if int64(cap(buf)) < pg.length {
		buf = make([]byte, pg.length)
	}
	buf = buf[:pg.length]
	if _, err := pg.file.file.ReadAt(buf, pg.start); err != nil {
		return buf, fmt.Errorf("read page %d of %s: %w", pg.id, pg.file.path, err)
	}
	pg.buf = buf
	return buf, nil
}

// bytes returns n bytes of the page, beginning at offset off. It reads them from the file if they
// are not in pg.buf.
func (pg *Page) bytes(off, n int64) ([]byte, error) {
	switch {
	case off < 0 || n < 0 || off > pg.length || n > pg.length-off:
		return nil, pg.file.corrupt(pageKey(pg.id), "element out of bounds")
	case off+n <= int64(len(pg.buf)):
		return pg.buf[off : off+n : off+n], nil
	}
	b := make([]byte, n)
	if _, err := pg.file.file.ReadAt(b, pg.start+off); err != nil {
		return nil, fmt.Errorf("read page %d of %s: %w", pg.id, pg.file.path, err)
	}
	return b, nil
}

// element is one entry of a page. In a branch, it has a key and the page number of a child. In a
// leaf, it has a key and the place of the value, and bucket says that the value is a nested bucket.
type element struct {
	key    []byte
	child  uint64
	bucket bool
	// valueOff and valueLen are the offset in the page and the length of a leaf's value.
	valueOff, valueLen int64
}

// element decodes element i of pg, and checks that its key and value lie within the page.
func (pg *Page) element(i int) (element, error) {
	at := pageHeader + int64(i)*elementBytes
	b, err := pg.bytes(at, elementBytes)
	if err != nil {
		return element{}, err
	}

	order := binary.NativeEndian
	var e element
	var pos, keyLen int64
	if pg.branch {
		pos = int64(order.Uint32(b))
		keyLen = int64(order.Uint32(b[4:]))
		e.child = order.Uint64(b[8:])
	} else {
		e.bucket = order.Uint32(b)&bucketFlag != 0
		pos = int64(order.Uint32(b[4:]))
		keyLen = int64(order.Uint32(b[8:]))
		e.valueLen = int64(order.Uint32(b[12:]))
		e.valueOff = at + pos + keyLen
	}

	e.key, err = pg.bytes(at+pos, keyLen)
	if err != nil {
		return element{}, err
	}
	if e.valueOff > pg.length || e.valueLen > pg.length-e.valueOff {
		return element{}, pg.file.corrupt(pageKey(pg.id), "value out of bounds")
	}
	return e, nil
}

// search returns the position of the last element whose key is at most key, and that element. The
// position is -1 if all keys are greater.
func (pg *Page) search(key []byte) (int, element, error) {
	lo, hi := 0, pg.count
	var found element
	for lo < hi {
		mid := (lo + hi) / 2
		e, err := pg.element(mid)
		if err != nil {
			return 0, element{}, err
		}
		if bytes.Compare(e.key, key) <= 0 {
			lo, found = mid+1, e
		} else {
			hi = mid
		}
	}
	return lo - 1, found, nil
}

// lookup finds key in the tree under pg, and returns the leaf page and the element. It reports
// false if the key is absent.
func (pg Page) lookup(key []byte) (Page, element, bool, error) {
	for range maxDepth {
		i, e, err := pg.search(key)
		switch {
		case err != nil:
			return Page{}, element{}, false, err
		case i < 0:
			return Page{}, element{}, false, nil
		case !pg.branch:
			return pg, e, bytes.Equal(e.key, key), nil
		}
		pg, err = pg.file.page(e.child, nil)
		if err != nil {
			return Page{}, element{}, false, err
		}
	}
	return Page{}, element{}, false, pg.file.corrupt(pageKey(pg.id), "tree is too deep")
}

// Bucket returns the root page of the bucket called name, and whether there is one.
func (f *File) Bucket(name []byte) (Page, bool, error) {
	root, err := f.page(f.meta.Root, nil)
	if err != nil {
		return Page{}, false, err
	}
	leaf, e, ok, err := root.lookup(name)
	if err != nil || !ok {
		return Page{}, false, err
	}
	root, err = leaf.bucketRoot(e)
	return root, err == nil, err
}

// bucketRoot returns the root page of the bucket in element e of pg.
func (pg *Page) bucketRoot(e element) (Page, error) {
	value, err := pg.bytes(e.valueOff, e.valueLen)
	if err != nil {
		return Page{}, err
	}
	if !e.bucket || len(value) < bucketHeader {
		return Page{}, pg.file.corrupt(pageKey(pg.id), "no bucket")
	}
	// A bucket's header begins with its root page. 0 means that the page follows inline.
	if id := binary.NativeEndian.Uint64(value); id != 0 {
		return pg.file.page(id, nil)
	}

	inline := Page{
		file:   pg.file,
		id:     pg.id,
		start:  pg.start + e.valueOff + bucketHeader,
		inline: true,
		buf:    value[bucketHeader:],
	}
	inline.length = int64(len(inline.buf))
	if inline.length < pageHeader {
		return Page{}, pg.file.corrupt(pageKey(pg.id), "inline bucket is too short")
	}
	return inline, inline.parseHeader()
}

// locateValue locates the value of element e of the leaf pg, and returns the page and element that
// hold it.
//
// The Raft log calls its values blobs. It stores a small blob directly in its element. It stores a
// large blob in a nested bucket, as that bucket's only entry, under the key innerKey. So if e is a
// bucket, locateValue looks up innerKey in it.
func (pg Page) locateValue(e element, innerKey []byte) (Page, element, error) {
	if !e.bucket {
		return pg, e, nil
	}
	root, err := pg.bucketRoot(e)
	if err != nil {
		return Page{}, element{}, err
	}
	leaf, inner, found, err := root.lookup(innerKey)
	if err == nil && (!found || inner.bucket) {
		err = pg.file.corrupt(pageKey(root.id), "bucket without a blob")
	}
	return leaf, inner, err
}

// LastKey returns the greatest key in the tree under pg, or nil if it is empty.
func (pg Page) LastKey() ([]byte, error) {
	for range maxDepth {
		if pg.count == 0 {
			return nil, nil
		}
		e, err := pg.element(pg.count - 1)
		if err != nil || !pg.branch {
			return e.key, err
		}
		pg, err = pg.file.page(e.child, nil)
		if err != nil {
			return nil, err
		}
	}
	return nil, pg.file.corrupt(pageKey(pg.id), "tree is too deep")
}
