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
	// One such sign is that the same lookup has missed the cache recently. The pool, which all
	// files of the node share, remembers one miss for every cachedBytesPerMiss bytes of cache. That
	// is twice as many misses as the cache can hold leaves. Once the cache is full, it remembers
	// only a fifth as many as the cache holds. Otherwise a repeated list that does not fit in the
	// cache would keep replacing its own leaves.
	cachedBytesPerMiss, cachedBytesPerMissWhenFull = nodeBytes / 2, nodeBytes * 5
	// missesPerBucket is more than one, so that two keys that take turns in a bucket do not erase
	// each other each time.
	missesPerBucket = 4
)

// admits reports whether to cache a leaf that was read from the file for key. A leaf is cached in
// these cases, unless it is too large:
//   - The cache has free space, and the file's tree (v.Live bytes) takes at most half of the cache.
//   - The cache has free space, and leaves of half the tree's size have been read without caching
//     (bypassed). The leaves are then probably being read repeatedly.
//   - The same key has missed this leaf recently. Another key in the same leaf does not count,
//     because a single list of all keys comes to each leaf many times.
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

// repeats reports whether a lookup with the hash sum has missed lately. If not, it stores the hash
// in a free slot of its bucket, or else in a random one. The first call sets the number of slots.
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
