package tree

import "flotilla/internal/sys/pagecache"

// A lookup of a leaf that is not in the page cache waits for the disk. A reader that looks up
// thousands of scattered keys one after the other would wait that long for each, although a disk
// serves many reads at a time. So it names the keys beforehand.

// IsLarge reports whether the tree is too large to count on finding it in the page cache.
func (v Version) IsLarge() bool { return v.File != nil && v.Live > v.File.pool.LargeFile }

// Prefetch starts reading the leaf of key from the disk, for a lookup or a merge that follows soon.
// It waits only for the branches above that leaf. It is worth its system call only if IsLarge.
func (r *Reader) Prefetch(key []byte) {
	if leaf, found := r.uncachedLeafOf(key); found && leaf != r.prefetched {
		r.prefetched = leaf
		defer r.Stored.File.beginRead()()
		pagecache.Prefetch(r.Stored.File.fd, leaf.offset, int64(leaf.size))
	}
}

// uncachedLeafOf returns the leaf that a lookup of key would read from the file, if there is one.
func (r *Reader) uncachedLeafOf(key []byte) (leaf ref, found bool) {
	if _, inMemory := r.findInLayers(key); inMemory {
		return ref{}, false
	}
	n := r.lowestBranch(key)
	if n == nil || n.level() == 0 {
		return ref{}, false
	}
	i, isFirstKey := n.search(key)
	leaf = n.child(i)
	return leaf, (isFirstKey || !n.hasLargeLeafAt(i)) && r.Stored.File.cache.get(leaf) == nil
}
