package tree

import (
	"math/rand/v2"
	"sync"
	"sync/atomic"
)

// This file decides which leaves of the tree to keep in the cache after they were read from
// the file.
//
// Caching a leaf costs about twice as much as reading it: an allocation, page faults and work for
// the collector. That is often wasted. A client may list many keys whose values are scattered over
// a large file. Each then needs another leaf, and as a rule none of those is needed again soon. So
// a leaf is only read into a buffer, unless there is a sign that it will be used again.

const (
	// One such sign is that the same lookup has missed the cache recently. The cache belongs to a
	// pool that all files of the node share, and has a size of MaxCached bytes. The pool remembers
	// recent misses in two sets, and these constants give their sizes. nodeBytes is the usual size
	// of a leaf. For a cache that can hold 1,000 leaves:
	//   - While the cache has free space, the set misses is used. It remembers 2,000 misses.
	//   - Once the cache is full, the set missesWhenFull is used. It remembers only 200. Otherwise
	//     a client that repeatedly lists more keys than fit in the cache would keep replacing the
	//     leaves of its own list.
	cachedBytesPerMiss, cachedBytesPerMissWhenFull = nodeBytes / 2, nodeBytes * 5
	// missesPerBucket is the number of slots in a bucket of recentMisses. With only one slot, two
	// keys that fall into the same bucket and are looked up alternately would erase each other
	// each time.
	missesPerBucket = 4
)

// admits reports whether to cache a leaf that was read from the file to look up key. A leaf larger
// than maxCacheNode is never cached. Any other leaf is cached in these cases:
//   - The cache has free space, and the file's whole tree (v.Live bytes) would take at most half of
//     the cache.
//   - The cache has free space, and the bytes of the file's leaves that were read without being
//     cached (f.cache.bypassed) add up to more than half of the tree. The leaves are then probably
//     being read repeatedly.
//   - A lookup of the same key in this leaf has missed the cache recently. Another key in the same
//     leaf does not count, because a single list of all keys comes to each leaf many times.
//
// A lookup is identified by the hash of its key, combined with the leaf's checksum (leaf.sum).
func (v Version) admits(leaf ref, key []byte) bool {
	f, p := v.File, v.File.pool
	switch {
	case leaf.size > maxCacheNode:
		return false
	case !f.CacheHasSpace():
		return p.missesWhenFull.repeats(hash(key)^leaf.sum, p.MaxCached/cachedBytesPerMissWhenFull)
	case v.Live <= p.MaxCached/2 || f.cache.bypassed.Add(int64(leaf.size)) > v.Live/2:
		return true
	}
	return p.misses.repeats(hash(key)^leaf.sum, p.MaxCached/cachedBytesPerMiss)
}

// recentMisses is a fixed-size set of the hashes of recent lookups that did not find their leaf in
// the cache.
type recentMisses struct {
	made    sync.Once
	buckets [][missesPerBucket]atomic.Uint32 // 0 is a free slot
}

// repeats reports whether sum, the hash of a lookup, is in the set. If it is not, repeats stores it
// in a free slot of its bucket, or else overwrites a random slot. slots is the capacity of the set.
// Only the first call uses it, to allocate the buckets.
func (m *recentMisses) repeats(sum uint32, slots int64) bool {
	m.made.Do(func() {
		m.buckets = make([][missesPerBucket]atomic.Uint32, 1+slots/missesPerBucket)
	})
	bucket := &m.buckets[sum%uint32(len(m.buckets))]
	for i := range bucket {
		if bucket[i].Load() == sum {
			return true
		} else if bucket[i].CompareAndSwap(0, sum) {
			return false
		}
	}
	bucket[rand.IntN(missesPerBucket)].Store(sum)
	return false
}
