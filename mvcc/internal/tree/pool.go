package tree

import (
	"os"
	"sync/atomic"
)

const (
	cacheBits    = 13
	maxCacheNode = 8 << 10
)

// Pool is what the files of one node share: a bound on descriptors, and a cache of at most 64 MiB of nodes.
type Pool struct {
	MaxOpen int                  // beyond this many open files, a file is closed as soon as nobody holds it
	Sync    func(*os.File) error // (*os.File).Sync, but for tests

	open  atomic.Int64
	ids   atomic.Uint64
	cache atomic.Pointer[cache] // nil while no file is open
}

// cache has one slot for each node, so it needs no lock and no order of eviction.
type cache [1 << cacheBits]atomic.Pointer[cached]

type cached struct {
	file uint64
	ref  ref
	node node
}

// OpenFiles returns the number of descriptors in use.
func (p *Pool) OpenFiles() int { return int(p.open.Load()) }

func (p *Pool) slot(file uint64, r ref) *atomic.Pointer[cached] {
	c := p.cache.Load()
	if c == nil {
		c = new(cache)
		p.cache.Store(c)
	}
	const golden = 0x9e3779b97f4a7c15
	return &c[(file<<40+uint64(r.offset))*golden>>(64-cacheBits)]
}
