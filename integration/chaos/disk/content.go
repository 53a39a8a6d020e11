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
	sectorSize = 512 // a power cut keeps or loses each sector as a whole
	// memory and disk space are counted in pages, and a failed sync loses whole pages
	pageSize = 4096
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

// content holds the bytes of a simulated file, in such a way that a power cut or a failed sync can
// lose the writes that were not synced.
//
// It keeps two versions of the bytes. The current version is what reads see, and consists of size
// and pages. The durable version is what the last sync has stored. It consists of syncedSize and
// the same pages, except for those that have changed since that sync, whose old bytes are in
// durablePages. So a sync costs only as much as was written. In both versions, all bytes beyond the
// size are zero. A power cut makes a random mix of the two versions.
//
// minSize records truncations since the last sync. For example, a file that had 100 bytes at the
// sync, was cut to 40 and has grown to 70 has syncedSize 100, minSize 40 and size 70. minSize is
// never above size or syncedSize.
//
// The nodes use this file through FUSE, so the kernel's page cache lies above it. After a failed
// sync, that cache may still hold bytes that the disk has lost. onlyInCache tracks those pages.
//
// The zero value is an empty file. The lock of the file's volume guards all fields.
type content struct {
	size  int64
	pages map[int64]*page // by number; a missing page is a hole

	// syncedSize is the size of the durable version.
	syncedSize   int64
	durablePages map[int64]*page // only for pages that have changed; nil for a hole
	minSize      int64           // the smallest size since the last sync

	// onlyInCache has the pages that a failed sync has lost, but that the kernel's cache may still
	// show.
	onlyInCache map[int64]*page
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

// noteCacheMiss records that the kernel has read length bytes at the offset at from the disk. The
// kernel reads only what its cache lacks, so the pages of that range are removed from onlyInCache.
func (c *content) noteCacheMiss(at int64, length int) {
	for number := at / pageSize; len(c.onlyInCache) > 0 && number*pageSize < at+int64(length); number++ {
		delete(c.onlyInCache, number)
	}
}

// growth returns the additional disk space that a write of length bytes at the offset at
// would take.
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
		n := copy(c.writablePage(at / pageSize)[at%pageSize:], b)
		b, at = b[n:], at+int64(n)
		c.size = max(c.size, at)
	}
}

// writablePage returns the page with the given number, ready to be modified. It saves the page's
// durable version first.
func (c *content) writablePage(number int64) *page {
	if c.pages == nil {
		c.pages = map[int64]*page{}
	}
	p := c.pages[number]
	// If p has just become the durable version, it must not be modified, so copy it. A hole needs a
	// new page.
	if c.saveDurable(number) || p == nil {
		p = copyOf(p)
	}
	// A failed sync has lost this page, but the kernel's cache still has it. The kernel writes
	// pages back whole, so this write also brings back the lost bytes.
	if lost := c.onlyInCache[number]; lost != nil {
		p = lost
		delete(c.onlyInCache, number)
	}
	c.pages[number] = p
	return p
}

// saveDurable keeps the current page as its durable version, unless one is saved already. It
// reports whether it saved the page.
func (c *content) saveDurable(number int64) bool {
	if _, changed := c.durablePages[number]; changed {
		return false
	}
	if c.durablePages == nil {
		c.durablePages = map[int64]*page{}
	}
	c.durablePages[number] = c.pages[number]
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
			c.writablePage(last)
		}
		clip(c.pages, size)
		clip(c.onlyInCache, size)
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
	for _, p := range c.durablePages {
		if p != nil {
			pagePool.Put(p)
		}
	}
	c.durablePages, c.syncedSize, c.minSize = nil, c.size, c.size
}

// failSync models a failed sync. Each changed page is rolled back with a chance of one half, while
// the kernel's cache keeps its new bytes. The other pages and the size remain unsynced.
func (c *content) failSync(rng *rand.Rand) {
	for _, number := range slices.Sorted(maps.Keys(c.durablePages)) {
		if c.pages[number] == nil || c.onlyInCache[number] != nil || rng.IntN(2) == 0 {
			continue
		}
		if c.onlyInCache == nil {
			c.onlyInCache = map[int64]*page{}
		}
		// The disk goes back to the durable page, without any bytes that were truncated since.
		back := copyOf(c.durablePages[number])
		clear(back[bytesBefore(c.minSize, number):])
		c.onlyInCache[number], c.pages[number] = c.pages[number], back
	}
}

// bytesBefore returns how many bytes of the page with the given number lie before offset in the
// file.
func bytesBefore(offset, number int64) int64 { return min(max(offset-number*pageSize, 0), pageSize) }

// powerCut simulates a loss of power. Each change since the last sync survives with the probability
// chance, and is forgotten otherwise. The forgotten changes are counted in lost. What survives is
// durable afterwards.
func (c *content) powerCut(rng *rand.Rand, chance float64, lost *losses) {
	// A truncation is undone completely or not at all. The bytes that it removed never mix with
	// bytes that were written at the same offsets later, because a file system puts the later bytes
	// in new blocks.
	cut := fileCut{rng: rng, chance: chance}
	cut.truncationUndone = c.minSize < c.syncedSize && rng.Float64() >= chance
	cut.size = c.sizeAfter(cut)
	sizeChanged := c.size != c.syncedSize
	sizeForgotten := cut.size != c.size
	lost.sizes.count(sizeChanged, sizeForgotten)

	for _, number := range slices.Sorted(maps.Keys(c.durablePages)) {
		c.pages[number] = c.pageAfter(cut, number, lost)
	}
	clip(c.pages, cut.size)
	c.size = cut.size
	c.onlyInCache = nil
	c.sync()
}

// fileCut describes how a power cut hits one file.
type fileCut struct {
	rng *rand.Rand
	// chance is the probability with which a change survives.
	chance float64
	// truncationUndone says that the file was truncated since the last sync, and that this is
	// forgotten.
	truncationUndone bool
	// size is the size of the file after the cut.
	size int64
}

// sizeAfter chooses the size of the file after the cut.
func (c *content) sizeAfter(cut fileCut) int64 {
	if cut.truncationUndone {
		return c.syncedSize
	}
	growth := c.size - c.minSize
	if growth <= 0 || cut.rng.Float64() < cut.chance {
		return c.size
	}
	// The growth is forgotten, either from a random sector on or completely.
	if cut.chance > 0 && cut.rng.IntN(2) == 0 {
		offset := c.minSize + cut.rng.Int64N(growth)
		sectorStart := offset / sectorSize * sectorSize
		return max(c.minSize, sectorStart)
	}
	return c.minSize
}

// pageAfter returns what the cut leaves of a changed page. It begins with the page's durable
// version, and adds the sectors that survive.
func (c *content) pageAfter(cut fileCut, number int64, lost *losses) *page {
	current := copyOf(c.pages[number])
	result := copyOf(c.durablePages[number])
	end := int64(pageSize) // Only the bytes before end may be taken from the current version.
	// If the truncation is undone, the page keeps its durable bytes from minSize on. Otherwise
	// those bytes are cleared.
	if cut.truncationUndone {
		end = bytesBefore(c.minSize, number)
	} else {
		clear(result[bytesBefore(c.minSize, number):])
	}

	for from := int64(0); from < pageSize; from += sectorSize {
		to := from + sectorSize
		changed := !bytes.Equal(result[from:to], current[from:to])
		if from < end && cut.rng.Float64() < cut.chance {
			copy(result[from:min(to, end)], current[from:])
		}
		forgotten := !bytes.Equal(result[from:to], current[from:to]) || number*pageSize+from >= cut.size
		lost.sectors.count(changed, forgotten)
	}
	return result
}

// rawContent gives direct access to a content, for injecting damage. Its changes go into both the
// current and the durable version, so they need no sync.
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
		if durable := p.durablePages[number]; durable != nil && offset < p.minSize {
			durable[offset%pageSize] = value
		}
	}
	return len(b), nil
}

// Truncate shortens the file.
func (p rawContent) Truncate(size int64) error {
	clip(p.pages, size)
	clip(p.durablePages, size)
	p.size = size
	p.syncedSize = min(p.syncedSize, size)
	p.minSize = min(p.minSize, size)
	return nil
}
