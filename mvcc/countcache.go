package mvcc

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"
)

const (
	// countCacheShare is the divisor for two limits. All cached counts together get 1/16 of the
	// node's memory for caches, and a single cached count gets at most 1/16 of that part.
	countCacheShare = 16
	// maxCachedCounts is the largest number of cached counts in one keyspace. It is small because
	// every request that counts a range searches through all of them.
	maxCachedCounts = 64
)

// countCache limits the memory that a node uses for caching the numbers of keys in ranges.
//
// A client lists a large range in pages. With each page, etcd's API returns the number of keys that
// remain in the range. To avoid scanning the whole range for every page, the first scan leaves a
// rangeCount (count.go), called a count here. It has a sample of the range's keys, the milestones,
// and for each milestone the number of keys from there to the end of the range. A range is
// identified by its end alone, because each page begins at another key.
//
// Each keyspace's machine keeps its cached counts in a countList. The node has one countCache,
// which evicts from all of those lists. A request works on a draft, which is its own copy of the
// keyspace. The draft reads its machine's list through a countSnapshot, and adds to the list
// with keep.
//
// Cached tree nodes are dropped when a keyspace is idle, but counts are not. They are a thousand
// times smaller, and a client may pause for long between two pages.
type countCache struct {
	maxBytes int64
	// gap is the usual number of keys between two milestones. It is milestoneKeys, except in tests.
	gap  int64
	uses atomic.Int64 // a counter that serves as the clock for cachedCount.used

	mu    sync.Mutex // held while any countList changes; no other lock is taken under it
	bytes int64
	lists map[*countList]bool // the lists that are not empty
}

// countList has the cached counts of one machine. A Restore replaces the keyspace's history, and so
// clears the list.
type countList struct {
	// the entries; the slice is replaced, never changed in place
	kept  atomic.Pointer[[]*cachedCount]
	bytes int64
	// clears counts the calls of countCache.clear. The method keep compares it with
	// countSnapshot.clears, to reject a count that was made from the history before a Restore.
	// Changing it needs both Machine.mu and countCache.mu.
	clears int64
}

// cachedCount is an entry of a countList.
type cachedCount struct {
	rangeCount
	bytes int64
	// used is the value of countCache.uses at the entry's last use.
	used atomic.Int64
}

// countSnapshot is a countList as it was when a draft began. Counts that are added later may be of
// revisions which the draft does not have, and the snapshot hides them.
type countSnapshot struct {
	cache     *countCache
	countList *countList
	clears    int64
	kept      []*cachedCount
}

func (l *countList) entries() []*cachedCount {
	if kept := l.kept.Load(); kept != nil {
		return *kept
	}
	return nil
}

// snapshotOf returns a snapshot of list. The caller holds Machine.mu.
func (c *countCache) snapshotOf(list *countList) countSnapshot {
	return countSnapshot{c, list, list.clears, list.entries()}
}

// clear empties list, and prevents the drafts that began earlier from adding to it. The caller
// holds Machine.mu.
func (c *countCache) clear(list *countList) {
	c.mu.Lock()
	defer c.mu.Unlock()
	list.clears++
	c.setLocked(list, nil)
}

// keep adds count to the cache, and evicts other entries if the cache is then too full. If count
// was made from a cached entry and has the same milestones, unchanged is that entry. Otherwise
// unchanged is nil.
func (snap *countSnapshot) keep(count rangeCount, unchanged *cachedCount) {
	c, list := snap.cache, snap.countList
	// If the cache has this count already, with the same milestones and the same servedOldRead,
	// only mark its entry as used.
	if unchanged != nil && unchanged.servedOldRead == count.servedOldRead {
		unchanged.used.Store(c.uses.Add(1))
		return
	}

	entry := c.fit(count)
	c.mu.Lock()
	defer c.mu.Unlock()
	if entry == nil || list.clears != snap.clears {
		return
	}

	others := slices.DeleteFunc(slices.Clone(list.entries()), entry.replaces)
	c.setLocked(list, append(others, entry))
	if len(list.entries()) > maxCachedCounts {
		c.evictLocked(list)
	}
	for c.bytes > c.maxBytes {
		c.evictLocked(c.victimLocked(list))
	}
}

// replaces reports whether a new entry takes the place of old.
func (entry *cachedCount) replaces(old *cachedCount) bool {
	if old.end != entry.end {
		return false
	}
	if old.revision == entry.revision {
		return true
	}
	// Of the counts that have served only reads of the newest revision, keep just one. Otherwise a
	// client that counts after each write would fill the list, and push out the counts of paged
	// lists that are under way.
	return !old.servedOldRead && !entry.servedOldRead
}

// fit returns a cache entry for count. It drops milestones until the entry is within the size limit
// for a single count. It returns nil if even a single milestone is too large.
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

// victimLocked chooses the list to evict from, after an entry was added to list. It compares list
// with a random other list and returns the larger, so that one keyspace cannot push out all others.
//
// But if list has only a few entries, paged reads probably need them all. victimLocked then returns
// the other list even if it is smaller, because it may belong to a keyspace that nobody reads
// any more.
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
