package disk

import (
	"bytes"
	"io"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
)

const (
	sectorSize = 512  // a power cut keeps or forgets a sector whole
	pageSize   = 4096 // the unit of memory, of space, and of what a failed sync loses
)

type page [pageSize]byte

// pagePool holds pages for reuse. Without it, each write to the journal would leave a page to the
// garbage collector.
var pagePool = sync.Pool{New: func() any { return new(page) }}

// copyOf returns a page with the bytes of p. A nil page is all zeros.
func copyOf(p *page) *page {
	c := pagePool.Get().(*page)
	if p == nil {
		*c = page{}
	} else {
		*c = *p
	}
	return c
}

// content is a file's bytes in two versions: what reads see, and what the last sync made durable.
// They share all pages that have not changed since, so a sync costs only as much as was written.
// The zero value is an empty file. The volume's lock guards it.
//
// Each page is zero beyond the size of its version, and minSize is at most either size.
type content struct {
	size  int64
	pages map[int64]*page // by number; a missing page is a hole

	syncedSize int64
	synced     map[int64]*page // the durable version of each page that has changed; nil for a hole
	minSize    int64           // the smallest size since the last sync

	// cached has what the kernel's cache may still show of pages that a failed sync has lost.
	cached map[int64]*page
}

// ReadAt implements io.ReaderAt.
func (c *content) ReadAt(b []byte, at int64) (n int, err error) {
	if left := max(c.size-at, 0); int64(len(b)) > left {
		b, err = b[:left], io.EOF
	}
	for n < len(b) {
		number, within := at/pageSize, at%pageSize
		part := b[n:min(len(b), n+int(pageSize-within))]
		if p := c.pages[number]; p != nil {
			copy(part, p[within:])
		} else {
			clear(part)
		}
		n, at = n+len(part), at+int64(len(part))
	}
	return n, err
}

// evicted records that the kernel has asked for these bytes, and so no longer has lost pages among
// them in its cache.
func (c *content) evicted(at int64, length int) {
	for number := at / pageSize; len(c.cached) > 0 && number*pageSize < at+int64(length); number++ {
		delete(c.cached, number)
	}
}

// growth returns the space that a write would take.
func (c *content) growth(at int64, length int) (space int64) {
	for number := at / pageSize; number*pageSize < at+int64(length); number++ {
		if c.pages[number] == nil {
			space += pageSize
		}
	}
	return space
}

func (c *content) space() int64 { return int64(len(c.pages)) * pageSize }

func (c *content) write(b []byte, at int64) {
	for len(b) > 0 {
		n := copy(c.change(at / pageSize)[at%pageSize:], b)
		b, at = b[n:], at+int64(n)
		c.size = max(c.size, at)
	}
}

// change returns a page that may be written to, and saves its durable version first.
func (c *content) change(number int64) *page {
	if c.pages == nil {
		c.pages = map[int64]*page{}
	}
	p := c.pages[number]
	if c.saveDurable(number) || p == nil {
		p = copyOf(p)
	}
	if lost := c.cached[number]; lost != nil { // Linux writes back the whole page from its cache
		p = lost
		delete(c.cached, number)
	}
	c.pages[number] = p
	return p
}

// saveDurable keeps a page as the durable version, unless there is one already. It reports whether
// it did.
func (c *content) saveDurable(number int64) bool {
	if _, changed := c.synced[number]; changed {
		return false
	}
	if c.synced == nil {
		c.synced = map[int64]*page{}
	}
	c.synced[number] = c.pages[number]
	return true
}

func (c *content) truncate(size int64) {
	if size < c.size {
		for number := range c.pages {
			if number*pageSize >= size {
				c.saveDurable(number)
				delete(c.pages, number)
			}
		}
		if last := size / pageSize; c.pages[last] != nil {
			c.change(last)
		}
		clip(c.pages, size)
		clip(c.cached, size)
	}
	c.size, c.minSize = size, min(c.minSize, size)
}

// clip removes all bytes from size on.
func clip(pages map[int64]*page, size int64) {
	maps.DeleteFunc(pages, func(number int64, _ *page) bool { return number*pageSize >= size })
	if p := pages[size/pageSize]; p != nil {
		clear(p[size%pageSize:])
	}
}

func (c *content) sync() {
	for _, p := range c.synced {
		if p != nil {
			pagePool.Put(p)
		}
	}
	c.synced, c.syncedSize, c.minSize = nil, c.size, c.size
}

// failSync rolls each changed page back with a chance of one half. The others, and the size, stay
// to be synced.
func (c *content) failSync(rng *rand.Rand) {
	for _, number := range slices.Sorted(maps.Keys(c.synced)) {
		if c.pages[number] == nil || c.cached[number] != nil || rng.IntN(2) == 0 {
			continue
		}
		if c.cached == nil {
			c.cached = map[int64]*page{}
		}
		back := copyOf(c.synced[number])
		clear(back[below(c.minSize, number):])
		c.cached[number], c.pages[number] = c.pages[number], back
	}
}

// below returns how many bytes of a page lie below an offset in the file.
func below(offset, number int64) int64 { return min(max(offset-number*pageSize, 0), pageSize) }

// powerCut keeps each change that was not synced with the given chance, and counts what it forgets.
func (c *content) powerCut(rng *rand.Rand, chance float64, lost *losses) {
	// Where the file was shortened, its old bytes and those written there since never mix: a file
	// system gives the new ones new blocks.
	undone := c.minSize < c.syncedSize && rng.Float64() >= chance
	size := c.size
	switch {
	case undone:
		size = c.syncedSize
	case c.size > c.minSize && rng.Float64() >= chance:
		size = c.minSize
		if chance > 0 && rng.IntN(2) == 0 {
			size = max(c.minSize, (c.minSize+rng.Int64N(c.size-c.minSize))/sectorSize*sectorSize)
		}
	}

	lost.sizes.count(c.size != c.syncedSize, size != c.size)

	for _, number := range slices.Sorted(maps.Keys(c.synced)) {
		now := copyOf(c.pages[number])
		left := copyOf(c.synced[number])
		end := int64(pageSize) // of the bytes that may be new
		if undone {
			end = below(c.minSize, number)
		} else {
			clear(left[below(c.minSize, number):])
		}

		for from := int64(0); from < pageSize; from += sectorSize {
			to := from + sectorSize
			changed := !bytes.Equal(left[from:to], now[from:to])
			if from < end && rng.Float64() < chance {
				copy(left[from:min(to, end)], now[from:])
			}
			lost.sectors.count(changed, !bytes.Equal(left[from:to], now[from:to]) || number*pageSize+from >= size)
		}
		c.pages[number] = left
	}
	clip(c.pages, size)
	c.size, c.cached = size, nil
	c.sync()
}

// rawContent is content as injected damage sees it: a change goes into both versions, and no sync
// is needed.
type rawContent struct{ *content }

// WriteAt implements io.WriterAt for bytes within the file.
func (p rawContent) WriteAt(b []byte, at int64) (int, error) {
	for i, value := range b {
		offset := at + int64(i)
		number := offset / pageSize
		if p.pages[number] == nil {
			if p.pages == nil {
				p.pages = map[int64]*page{}
			}
			p.pages[number] = copyOf(nil)
		}
		p.pages[number][offset%pageSize] = value
		if durable := p.synced[number]; durable != nil && offset < p.minSize {
			durable[offset%pageSize] = value
		}
	}
	return len(b), nil
}

// Truncate shortens the file.
func (p rawContent) Truncate(size int64) error {
	clip(p.pages, size)
	clip(p.synced, size)
	p.size = size
	p.syncedSize = min(p.syncedSize, size)
	p.minSize = min(p.minSize, size)
	return nil
}
