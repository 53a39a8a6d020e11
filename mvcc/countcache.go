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

// countCache bounds the memory of a node's cached range counts.
//
// With each page of a list, etcd's API returns the count of all remaining keys. A rangeCount
// (count.go) saves scanning the whole range for each page. It has a sample of the range's keys,
// called milestones, and for each the number of keys from there to the end. A range is identified
// by its end alone, because each page begins at another key.
//
// Each machine keeps its cached counts in a countList, and this one countCache of the node evicts
// from all of those lists. A draft, which is a request's working copy of the keyspace, reads its
// machine's list through a countSnapshot, and adds to it with keep.
//
// Unlike cached tree nodes, the counts stay while a keyspace is idle: they are a thousand times
// smaller, and a client may take long over a page.
type countCache struct {
	maxBytes int64
	// the usual number of keys between milestones: milestoneKeys, except in tests
	gap  int64
	uses atomic.Int64 // a counter that serves as the clock for cachedCount.used

	mu    sync.Mutex // held while any countList changes; no other lock is taken under it
	bytes int64
	lists map[*countList]bool // those that are not empty
}

// countList has the cached counts of one machine. A Restore replaces the keyspace's history, and so
// clears the list.
type countList struct {
	kept  atomic.Pointer[[]*cachedCount] // replaced, never changed in place
	bytes int64
	// generation counts the calls of clear. keep compares it with the snapshot's, to reject a count
	// that was made from the history before a Restore. Changing it needs both Machine.mu and
	// countCache.mu.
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

// keep caches count, and evicts others if the cache is then too full. known is the cached entry
// whose milestones count has taken over unchanged, or nil.
func (snap *countSnapshot) keep(count rangeCount, known *cachedCount) {
	c, list := snap.cache, snap.countList
	// The milestones are the same, so only the flag past could differ. It says that the count has
	// served a read at an older revision, as the later pages of a list are. If it is the same too,
	// only mark the entry as used.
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

	// The new entry replaces an old one of the same range in two cases. The first is that both have
	// the same revision. The second is that both have served only reads of the newest revision
	// (past is false). Without the second rule, a client that counts after each write would fill
	// the list, and push out the counts of paged lists that are under way.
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
	// Double the gap between milestones in each round. The first round drops only those that are
	// closer than half the usual gap.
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

// victimLocked chooses the list to evict from, after an entry was added to list. It takes the
// larger of list and a random other one, so that one keyspace cannot push out all others. But if
// list has only the few entries that paged reads need, it takes the other one even if that is
// smaller, because that one may belong to a keyspace that nobody reads any more.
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
