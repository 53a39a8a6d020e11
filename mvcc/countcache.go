package mvcc

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"
)

const (
	// Cached counts get 1/countCacheShare of the memory for caches, and a single cached count at
	// most 1/countCacheShare of that.
	countCacheShare = 16
	// maxCachedCounts bounds the cached counts of one keyspace, because each count looks at all
	// of them.
	maxCachedCounts = 64
)

// countCache bounds the cached counts of a node. Unlike the nodes of a file, they stay while a
// keyspace is idle: they are a thousand times smaller, and a client may take long over a page.
type countCache struct {
	maxBytes int64
	gap      int64        // milestoneKeys, except in tests
	uses     atomic.Int64 // orders the uses of cached counts

	mu    sync.Mutex // held while any countList changes; no other lock is taken under it
	bytes int64
	lists map[*countList]bool // those that are not empty
}

// countList has the cached counts of one machine. They are those of published views since its last
// Restore.
type countList struct {
	kept       atomic.Pointer[[]*cachedCount] // replaced, never changed in place
	bytes      int64
	generation int64 // counts the calls of clear; a change needs both Machine.mu and countCache.mu
}

type cachedCount struct {
	rangeCount
	bytes int64
	used  atomic.Int64
}

// countSnapshot is a countList as it was when a draft began. So it has no cached count of a
// revision that the draft lacks.
type countSnapshot struct {
	cache      *countCache
	countList  *countList
	generation int64
	kept       []*cachedCount
}

func (s *countList) list() []*cachedCount {
	if kept := s.kept.Load(); kept != nil {
		return *kept
	}
	return nil
}

// open returns what s has now. The caller holds Machine.mu.
func (c *countCache) open(s *countList) countSnapshot {
	return countSnapshot{c, s, s.generation, s.list()}
}

// clear empties s, and keeps drafts that began earlier from adding to it. The caller holds
// Machine.mu.
func (c *countCache) clear(s *countList) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s.generation++
	c.setLocked(s, nil)
}

// keep stores t. If t's milestones are in the cache already, known is their entry.
func (ts *countSnapshot) keep(t rangeCount, known *cachedCount) {
	c, s := ts.cache, ts.countList
	if known != nil && known.past == t.past {
		known.used.Store(c.uses.Add(1))
		return
	}

	k := c.fit(t)
	c.mu.Lock()
	defer c.mu.Unlock()
	if k == nil || s.generation != ts.generation {
		return
	}

	// A count at the newest revision replaces the last such count of its range. Otherwise a client
	// that counts after each write would push out the cached counts of paged lists that are
	// under way.
	c.setLocked(s, append(slices.DeleteFunc(slices.Clone(s.list()), func(old *cachedCount) bool {
		return old.end == k.end && (old.revision == k.revision || !old.past && !k.past)
	}), k))
	if len(s.list()) > maxCachedCounts {
		c.evictLocked(s)
	}
	for c.bytes > c.maxBytes {
		c.evictLocked(c.victimLocked(s))
	}
}

// fit returns an entry with as many of t's milestones as are useful and allowed, or nil.
func (c *countCache) fit(t rangeCount) *cachedCount {
	for gap := c.gap / 2; ; gap *= 2 {
		t = t.thinned(gap)
		if size := t.memory(); size <= c.maxBytes/countCacheShare {
			k := &cachedCount{rangeCount: t, bytes: size}
			k.used.Store(c.uses.Add(1))
			return k
		} else if len(t.keys) == 1 {
			return nil
		}
	}
}

// victimLocked returns the larger of s and a random list, so that one keyspace cannot push out all
// others. It skips s if that has no more than a few paged reads need, because the others may be of
// keyspaces that nobody lists any more.
func (c *countCache) victimLocked(s *countList) *countList {
	const few = 4
	for random := range c.lists {
		if len(s.list()) > few && s.bytes >= random.bytes {
			break
		} else if random != s {
			return random
		}
	}
	return s
}

// evictLocked drops the cached count of s that has been unused for longest.
func (c *countCache) evictLocked(s *countList) {
	oldest := slices.MinFunc(s.list(), func(a, b *cachedCount) int {
		return cmp.Compare(a.used.Load(), b.used.Load())
	})
	c.setLocked(s, slices.DeleteFunc(slices.Clone(s.list()), func(k *cachedCount) bool {
		return k == oldest
	}))
}

func (c *countCache) setLocked(s *countList, kept []*cachedCount) {
	c.bytes, s.bytes = c.bytes-s.bytes, 0
	if len(kept) == 0 {
		s.kept.Store(nil)
		delete(c.lists, s)
		return
	}
	for _, k := range kept {
		s.bytes += k.bytes
	}
	s.kept.Store(&kept)
	c.bytes, c.lists[s] = c.bytes+s.bytes, true
}
