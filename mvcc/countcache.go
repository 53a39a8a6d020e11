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

// countCache bounds the memory of a node's cached range counts (count.go), which let a paged list
// avoid counting its whole range for each page. Each machine keeps its own in a countList. Unlike
// cached tree nodes, they stay while a keyspace is idle: they are a thousand times smaller, and a
// client may take long over a page.
type countCache struct {
	maxBytes int64
	gap      int64        // milestoneKeys, except in tests
	uses     atomic.Int64 // orders the uses of cached counts

	mu    sync.Mutex // held while any countList changes; no other lock is taken under it
	bytes int64
	lists map[*countList]bool // those that are not empty
}

// countList has the cached counts of one machine. All of them come from views that were published
// since its last Restore.
type countList struct {
	kept  atomic.Pointer[[]*cachedCount] // replaced, never changed in place
	bytes int64
	// generation counts the calls of clear. Changing it needs both Machine.mu and countCache.mu.
	generation int64
}

// cachedCount is an entry of a countList.
type cachedCount struct {
	rangeCount
	bytes int64
	// used is the value of countCache.uses at the entry's last use.
	used atomic.Int64
}

// countSnapshot is a countList as it was when a draft began. So it has no cached count of a
// revision that the draft lacks.
type countSnapshot struct {
	cache      *countCache
	countList  *countList
	generation int64
	kept       []*cachedCount
}

func (l *countList) entries() []*cachedCount {
	if kept := l.kept.Load(); kept != nil {
		return *kept
	}
	return nil
}

// open returns a snapshot of list. The caller holds Machine.mu.
func (c *countCache) open(list *countList) countSnapshot {
	return countSnapshot{c, list, list.generation, list.entries()}
}

// clear empties list, and keeps drafts that began earlier from adding to it. The caller holds
// Machine.mu.
func (c *countCache) clear(list *countList) {
	c.mu.Lock()
	defer c.mu.Unlock()
	list.generation++
	c.setLocked(list, nil)
}

// keep caches count, and evicts others if the cache is then too full. If count's milestones are in
// the cache already, known is their entry.
func (snap *countSnapshot) keep(count rangeCount, known *cachedCount) {
	c, list := snap.cache, snap.countList
	// If the entry would not change, only mark it as used.
	if known != nil && known.past == count.past {
		known.used.Store(c.uses.Add(1))
		return
	}

	entry := c.fit(count)
	c.mu.Lock()
	defer c.mu.Unlock()
	if entry == nil || list.generation != snap.generation {
		return
	}

	// Drop the entries of the same range that the new one replaces. One is an entry of the same
	// revision. The other is an entry that, like the new one, has served only reads of the newest
	// revision (past is false). Otherwise a client that counts after each write would push out the
	// cached counts of paged lists that are under way.
	others := slices.DeleteFunc(slices.Clone(list.entries()), func(old *cachedCount) bool {
		return old.end == entry.end && (old.revision == entry.revision || !old.past && !entry.past)
	})
	c.setLocked(list, append(others, entry))
	if len(list.entries()) > maxCachedCounts {
		c.evictLocked(list)
	}
	for c.bytes > c.maxBytes {
		c.evictLocked(c.victimLocked(list))
	}
}

// fit returns an entry for count, with its milestones thinned until it is small enough. It returns
// nil if even a single milestone is too large.
func (c *countCache) fit(count rangeCount) *cachedCount {
	// The first round only drops milestones that are closer than half the usual gap.
	for gap := c.gap / 2; ; gap *= 2 {
		count = count.thinned(gap)
		if size := count.memory(); size <= c.maxBytes/countCacheShare {
			entry := &cachedCount{rangeCount: count, bytes: size}
			entry.used.Store(c.uses.Add(1))
			return entry
		} else if len(count.keys) == 1 {
			return nil
		}
	}
}

// victimLocked chooses the list to evict from: the larger of list and a random one, so that one
// keyspace cannot push out all others. It spares list if that has only the few entries that paged
// reads need, because the other lists may belong to keyspaces that nobody reads any more.
func (c *countCache) victimLocked(list *countList) *countList {
	const few = 4
	// Go's order of map iteration supplies the random choice.
	for random := range c.lists {
		if len(list.entries()) > few && list.bytes >= random.bytes {
			break
		} else if random != list {
			return random
		}
	}
	return list
}

// evictLocked drops the entry of list that has been unused for longest.
func (c *countCache) evictLocked(list *countList) {
	oldest := slices.MinFunc(list.entries(), func(a, b *cachedCount) int {
		return cmp.Compare(a.used.Load(), b.used.Load())
	})
	c.setLocked(list, slices.DeleteFunc(slices.Clone(list.entries()), func(entry *cachedCount) bool {
		return entry == oldest
	}))
}

// setLocked replaces the entries of list, and updates the byte counts.
func (c *countCache) setLocked(list *countList, kept []*cachedCount) {
	c.bytes -= list.bytes
	list.bytes = 0
	if len(kept) == 0 {
		list.kept.Store(nil)
		delete(c.lists, list)
		return
	}
	for _, entry := range kept {
		list.bytes += entry.bytes
	}
	list.kept.Store(&kept)
	c.bytes += list.bytes
	c.lists[list] = true
}
