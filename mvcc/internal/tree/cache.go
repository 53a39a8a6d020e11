package tree

import (
	"math/rand/v2"
	"sync"
	"sync/atomic"
)

const (
	// maxCacheNode is the size of the largest node that is cached.
	maxCacheNode = 8 << 10
	// cacheOverhead is the estimated memory that a cached node needs besides its own bytes.
	cacheOverhead = 64
)

// cache holds nodes of the tree in one keyspace's file, so that they need not be read and verified
// again. A node is a byte slice, and is looked up by its ref, which is its place in the file.
//
// The caches of all files belong to one Pool. Pool.caches lists those that are not empty, and
// Pool.cached is their total size, which is kept within Pool.MaxCached. A cache is emptied when its
// file is idle.
type cache struct {
	mu    sync.RWMutex
	nodes map[ref]node // nil while empty; a change needs both mu and Pool.mu
	index int          // the cache's position in Pool.caches

	// bypassed counts the bytes of the leaves that were read without being cached, although there
	// was space for them. It is reset when the cache is emptied. A high count suggests that the
	// same leaves are read repeatedly, and lookups then begin to cache them (see Version.admits).
	bypassed atomic.Int64
}

func (c *cache) get(r ref) node {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.nodes[r]
}

// memory returns the number of bytes that n counts for in a cache.
func (n node) memory() int64 { return int64(cap(n)) + cacheOverhead }

// CacheHasSpace reports whether another node can be cached without evicting one. It demands room
// for twice the largest node, which also covers the overhead. It is false for a nil File.
func (f *File) CacheHasSpace() bool {
	return f != nil && f.pool.cached.Load()+2*maxCacheNode <= f.pool.MaxCached
}

// ForgetReplaced removes from the cache the nodes that the last merge has replaced. The file's
// writer calls it once readers have moved on to the new version.
//
// The merge has removed these nodes already. But readers use the old version until the new one is
// durable, and cache its nodes again. Nothing would ever look those up or replace them, so each
// merge under load would leave another copy of the busy leaves, until the cache is full.
func (f *File) ForgetReplaced() {
	for _, r := range f.replaced {
		if f.cache.get(r) != nil {
			f.pool.forget(&f.cache, r)
		}
	}
	f.replaced = nil
}

// addToCache caches n in c. It then evicts nodes until the pool is within its limit. For each
// eviction it picks a random cache, compares it with c, and removes a random node from the one that
// has more nodes. So a large keyspace cannot push the small ones out.
func (p *Pool) addToCache(c *cache, r ref, n node) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.forgetLocked(c, r)
	c.mu.Lock()
	if c.nodes == nil {
		c.nodes, c.index = map[ref]node{}, len(p.caches)
		p.caches = append(p.caches, c)
	}

	c.nodes[r] = n
	c.mu.Unlock()
	for p.cached.Add(n.memory()); p.cached.Load() > p.MaxCached; {
		larger := p.caches[rand.IntN(len(p.caches))]
		if len(c.nodes) > len(larger.nodes) {
			larger = c
		}
		// Go's order of map iteration supplies the random choice.
		for random := range larger.nodes {
			p.forgetLocked(larger, random)
			break
		}
	}
}

// forget removes a node from c, and reports whether it was there.
func (p *Pool) forget(c *cache, r ref) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	cached := c.nodes[r] != nil
	p.forgetLocked(c, r)
	return cached
}

func (p *Pool) forgetAll(c *cache) {
	p.mu.Lock()
	defer p.mu.Unlock()
	c.bypassed.Store(0)
	for r := range c.nodes {
		p.forgetLocked(c, r)
	}
}

// forgetLocked removes a node from c. A cache that becomes empty leaves p.caches. The caller
// holds p.mu.
func (p *Pool) forgetLocked(c *cache, r ref) {
	n := c.nodes[r]
	if n == nil {
		return
	}
	p.cached.Add(-n.memory())
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.nodes, r)
	if len(c.nodes) == 0 {
		// Move the last cache into the place of c.
		last := len(p.caches) - 1
		p.caches[c.index] = p.caches[last]
		p.caches[c.index].index = c.index
		c.nodes, p.caches = nil, p.caches[:last]
	}
}
