package mvcc

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"
)

const (
	// Cached counts get 1/tallyShare of the memory for caches, and a single cached count at most 1/tallyShare of that.
	tallyShare = 16
	// maxTallies bounds the cached counts of one keyspace, because each count looks at all of them.
	maxTallies = 64
)

// countCache bounds the cached counts of a node. Unlike the nodes of a file, they stay while a keyspace is idle: they are a
// thousand times smaller, and a client may take long over a page.
type tallyCache struct {
	maxBytes int64
	gap      int64        // milestoneKeys, but for tests
	uses     atomic.Int64 // orders the uses of cached counts

	mu      sync.Mutex // held while any countList changes; no other lock is taken under it
	bytes   int64
	shelves map[*shelf]bool // those that are not empty
}

// countList has the cached counts of one machine. They are those of published views since its last Restore.
type shelf struct {
	kept  atomic.Pointer[[]*keptTally] // replaced, never changed in place
	bytes int64
	era   int64 // counts the calls of clear; a change needs both Machine.mu and tallyCache.mu
}

type keptTally struct {
	tally
	bytes int64
	used  atomic.Int64
}

// countSnapshot is a countList as it was when a draft began. So it has no cached count of a revision that the draft lacks.
type tallies struct {
	cache *tallyCache
	shelf *shelf
	era   int64
	kept  []*keptTally
}

func (s *shelf) list() []*keptTally {
	if kept := s.kept.Load(); kept != nil {
		return *kept
	}
	return nil
}

// open returns what s has now. The caller holds Machine.mu.
func (c *tallyCache) open(s *shelf) tallies { return tallies{c, s, s.era, s.list()} }

// clear empties s, and keeps drafts that began earlier from adding to it. The caller holds Machine.mu.
func (c *tallyCache) clear(s *shelf) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s.era++
	c.setLocked(s, nil)
}

// keep stores t. If t's milestones are in the cache already, known is their entry.
func (ts *tallies) keep(t tally, known *keptTally) {
	c, s := ts.cache, ts.shelf
	if known != nil && known.past == t.past {
		known.used.Store(c.uses.Add(1))
		return
	}
	k := c.fit(t)
	c.mu.Lock()
	defer c.mu.Unlock()
	if k == nil || s.era != ts.era {
		return
	}
	// A count at the newest revision replaces the last such count of its range. Otherwise a client that counts after each write would
	// push out the cached counts of paged lists that are under way.
	c.setLocked(s, append(slices.DeleteFunc(slices.Clone(s.list()), func(old *keptTally) bool {
		return old.end == k.end && (old.revision == k.revision || !old.past && !k.past)
	}), k))
	if len(s.list()) > maxTallies {
		c.evictLocked(s)
	}
	for c.bytes > c.maxBytes {
		c.evictLocked(c.victimLocked(s))
	}
}

// fit returns an entry with as many of t's milestones as are useful and allowed, or nil.
func (c *tallyCache) fit(t tally) *keptTally {
	for gap := c.gap / 2; ; gap *= 2 {
		t = t.thinned(gap)
		if size := t.memory(); size <= c.maxBytes/tallyShare {
			k := &keptTally{tally: t, bytes: size}
			k.used.Store(c.uses.Add(1))
			return k
		} else if len(t.keys) == 1 {
			return nil
		}
	}
}

// victimLocked returns the larger of s and a random list, so that one keyspace cannot push out all others. It skips s if that has no
// more than a few paged reads need, because the others may be of keyspaces that nobody lists any more.
func (c *tallyCache) victimLocked(s *shelf) *shelf {
	const few = 4
	for random := range c.shelves {
		if len(s.list()) > few && s.bytes >= random.bytes {
			break
		} else if random != s {
			return random
		}
	}
	return s
}

// evictLocked drops the cached count of s that has been unused for longest.
func (c *tallyCache) evictLocked(s *shelf) {
	oldest := slices.MinFunc(s.list(), func(a, b *keptTally) int { return cmp.Compare(a.used.Load(), b.used.Load()) })
	c.setLocked(s, slices.DeleteFunc(slices.Clone(s.list()), func(k *keptTally) bool { return k == oldest }))
}

func (c *tallyCache) setLocked(s *shelf, kept []*keptTally) {
	c.bytes, s.bytes = c.bytes-s.bytes, 0
	if len(kept) == 0 {
		s.kept.Store(nil)
		delete(c.shelves, s)
		return
	}
	for _, k := range kept {
		s.bytes += k.bytes
	}
	s.kept.Store(&kept)
	c.bytes, c.shelves[s] = c.bytes+s.bytes, true
}
