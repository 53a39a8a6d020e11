package tree

import (
	"math/rand/v2"
	"sync"
	"sync/atomic"
)

// Caching a leaf costs about twice as much as reading it: an allocation, page faults and work for
// the collector. A list of keys whose records are scattered over a large file needs a leaf for
// each, and as a rule needs none of them again soon. So such a leaf is read into a buffer, unless
// there is a sign that it will be used again.

const (
	// While the cache has free space, twice as many misses are remembered as it can hold leaves.
	// Once it is full, they are a fifth as many, or a repeated list that does not fit would keep
	// replacing its own leaves.
	cachedBytesPerMiss, cachedBytesPerMissWhenFull = nodeBytes / 2, nodeBytes * 5
	// missesPerBucket is more than one, so that two keys that take turns in a bucket do not erase
	// each other each time.
	missesPerBucket = 4
)

// admits reports whether to cache a leaf that was read from the file for key.
//
// Free space is used at once for a file that fits in it easily. A larger file gets it when half of
// its size has been read past the cache, since its leaves are being read repeatedly by then. Apart
// from that, a leaf is cached when the same key is asked for a second time. Another key in the same
// leaf does not count, because one list of all keys comes to each leaf many times.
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

// recentMisses has the hashes of the latest lookups that found their leaf in no cache.
type recentMisses struct {
	made    sync.Once
	buckets [][missesPerBucket]atomic.Uint32 // 0 is a free place
}

// repeats reports whether a lookup with this hash has missed lately. If not, the hash takes a free
// place, or else a random one. The first call sets the number of places.
func (m *recentMisses) repeats(sum uint32, places int64) bool {
	m.made.Do(func() {
		m.buckets = make([][missesPerBucket]atomic.Uint32, 1+places/missesPerBucket)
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
