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
// The current version is size and pages. The durable version is syncedSize and the same pages,
// except where synced has an entry. In both versions, all bytes beyond the size are zero. A power
// cut makes a random mix of the two.
//
// minSize records truncations since the last sync. The durable bytes from minSize on have been cut
// off in the current version, even if the file has grown again since. minSize is never above size
// or syncedSize.
//
// The nodes use this file through FUSE, so the kernel's page cache lies above it. After a failed
// sync, that cache may still hold bytes that the disk has lost. cached tracks those pages.
type content struct {
	size  int64
	pages map[int64]*page // by number; a missing page is a hole

	// syncedSize is the size of the durable version.
	syncedSize int64
	synced     map[int64]*page // the durable version of each page that has changed; nil for a hole
	minSize    int64           // the smallest size since the last sync

	// cached has the pages that a failed sync has lost, but that the kernel's cache may still show.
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

// evicted records that the kernel has read these bytes from the disk. That proves that its cache
// has dropped any lost pages in the range.
func (c *content) evicted(at int64, length int) {
	for number := at / pageSize; len(c.cached) > 0 && number*pageSize < at+int64(length); number++ {
		delete(c.cached, number)
	}
}

// growth returns the additional space that a write would take.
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

// change returns the page with the given number, ready to be modified. It saves the page's durable
// version first.
func (c *content) change(number int64) *page {
	if c.pages == nil {
		c.pages = map[int64]*page{}
	}
	p := c.pages[number]
	// If p has just become the durable version, it must not be modified, so copy it. A hole needs a
	// new page.
	if c.saveDurable(number) || p == nil {
		p = copyOf(p)
	}
	// The kernel still has the lost page, and writes all of it back.
	if lost := c.cached[number]; lost != nil {
		p = lost
		delete(c.cached, number)
	}
	c.pages[number] = p
	return p
}

// saveDurable keeps the current page as its durable version, unless one is saved already. It
// reports whether it saved the page.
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
		// clip clears the tail of the last page, so save that page's durable version first.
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

// sync makes the current version durable.
func (c *content) sync() {
	for _, p := range c.synced {
		if p != nil {
			pagePool.Put(p)
		}
	}
	c.synced, c.syncedSize, c.minSize = nil, c.size, c.size
}

// failSync models a failed sync. Each changed page is rolled back with a chance of one half, while
// the kernel's cache keeps its new bytes. The other pages and the size remain unsynced.
func (c *content) failSync(rng *rand.Rand) {
	for _, number := range slices.Sorted(maps.Keys(c.synced)) {
		if c.pages[number] == nil || c.cached[number] != nil || rng.IntN(2) == 0 {
			continue
		}
		if c.cached == nil {
			c.cached = map[int64]*page{}
		}
		// The disk goes back to the durable page, without any bytes that were truncated since.
		back := copyOf(c.synced[number])
		clear(back[below(c.minSize, number):])
		c.cached[number], c.pages[number] = c.pages[number], back
	}
}

// below returns how many bytes of the page with the given number lie before offset in the file.
func below(offset, number int64) int64 { return min(max(offset-number*pageSize, 0), pageSize) }

// powerCut keeps each unsynced change with the given chance and forgets the others, which it counts
// in lost. What survives is durable afterwards.
func (c *content) powerCut(rng *rand.Rand, chance float64, lost *losses) {
	// First choose the size. A truncation is undone whole or not at all. The bytes that it removed
	// never mix with those written there since, because a file system gives the new ones
	// new blocks.
	truncationUndone := c.minSize < c.syncedSize && rng.Float64() >= chance
	size := c.size
	switch {
	case truncationUndone:
		size = c.syncedSize
	case c.size > c.minSize && rng.Float64() >= chance:
		// The file's growth is forgotten: all of it, or the part after a random sector.
		size = c.minSize
		if chance > 0 && rng.IntN(2) == 0 {
			size = max(c.minSize, (c.minSize+rng.Int64N(c.size-c.minSize))/sectorSize*sectorSize)
		}
	}

	// For the report, count whether the size had changed since the last sync, and whether that
	// change is forgotten.
	lost.sizes.count(c.size != c.syncedSize, size != c.size)

	// Then build each changed page: begin with its durable version, and add the sectors that
	// survive.

	for _, number := range slices.Sorted(maps.Keys(c.synced)) {
		current := copyOf(c.pages[number])
		result := copyOf(c.synced[number])
		end := int64(pageSize) // Only the bytes before end may be new.
		// If the truncation is undone, the old bytes stay from minSize on. Otherwise they are gone.
		if truncationUndone {
			end = below(c.minSize, number)
		} else {
			clear(result[below(c.minSize, number):])
		}

		for from := int64(0); from < pageSize; from += sectorSize {
			to := from + sectorSize
			changed := !bytes.Equal(result[from:to], current[from:to])
			if from < end && rng.Float64() < chance {
				copy(result[from:min(to, end)], current[from:])
			}
			forgotten := !bytes.Equal(result[from:to], current[from:to]) || number*pageSize+from >= size
			lost.sectors.count(changed, forgotten)
		}
		c.pages[number] = result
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
