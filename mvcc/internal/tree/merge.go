package tree

import (
	"bytes"
	"iter"
	"slices"
	"sync"

	"flotilla/internal/sys/pagecache"
)

const (
	// writeBytes is how many bytes of new nodes a builder gathers before it writes them.
	writeBytes = 256 << 10
	// maxPending is how many bytes of entries a builder collects for one level of the tree before
	// it makes a node of them. It is one and a half nodes, so that half a node is left over for the
	// next node. An insertion into a full node therefore does not split off a tiny one.
	maxPending = nodeBytes * 3 / 2
	// A leaf above maxSharedLeaf has only one entry, because cut ends a leaf of several at
	// maxPending. That holds for the files of all releases, and readers rely on it.
	maxSharedLeaf = 8 << 10

	// A leaf that a merge rewrites for at most fewChanges changes may be split into leaves of
	// smallLeafBytes; see builder.leafBytes. With still smaller leaves, the larger branches would
	// cost more than the leaves save.
	smallLeafBytes = 512
	fewChanges     = 8
	// minLeafEntries is about how many entries a small leaf keeps at least. A branch repeats the
	// first key of each leaf, so leaves with one or two long keys would store most keys twice.
	minLeafEntries = 8
)

var builders = sync.Pool{New: func() any { return &builder{out: make([]byte, 0, writeBytes+4*nodeBytes)} }}

// Merge applies changes to v, and returns the new version of the tree. The changes must be sorted
// by key, without duplicates. A nil value deletes its key.
//
// The tree is a copy-on-write B+tree in a file that is only appended to. A Version is the tree at
// one moment, and is identified by its root. Merge overwrites nothing. It appends a new copy of
// each leaf that has a change, and of each branch above such a leaf. All other nodes are shared
// with v, which stays readable. Nothing is durable before Commit.
func (v Version) Merge(changes []Entry) (Version, error) {
	if len(changes) == 0 {
		return v, nil
	}
	b := v.newBuilder()
	defer b.release()
	b.mergeRoot(v.root, changes)
	return b.result(v)
}

// Append is like Merge, for entries whose keys are greater than all keys in v. It copies each entry
// before it asks for the next, so the caller need not hold them all in memory.
func (v Version) Append(entries iter.Seq2[[]byte, []byte]) (Version, error) {
	b, begun := v.newBuilder(), false
	defer b.release()
	for key, value := range entries {
		if begun {
			b.add(0, Entry{key, value})
		} else {
			// Merging the first entry opens the rightmost node of each level, and the builder keeps
			// their entries in memory. So the later entries can simply be added after them. That
			// merge may have lowered the leaf size (see leafBytes), so restore it: the entries that
			// follow should fill whole leaves.
			b.mergeRoot(v.root, []Entry{{key, value}})
			b.leafLimit = nodeBytes
		}
		begun = true
		if b.err != nil {
			break
		}
	}

	if !begun {
		return v, nil
	}
	return b.result(v)
}

func (v Version) newBuilder() *builder {
	v.File.ForgetReplaced()
	b := builders.Get().(*builder)
	b.file, b.outOffset, b.live, b.leafLimit = v.File, v.File.mergeOffset(), v.Live, nodeBytes
	return b
}

// mergeRoot adds the whole tree at root, with changes applied to it. The zero ref is the root of an
// empty tree.
func (b *builder) mergeRoot(root ref, changes []Entry) {
	if root == (ref{}) {
		b.addAll(changes)
	} else {
		b.merge(root, new(window), changes)
	}
}

// result writes the nodes that are still in memory, and returns the new version. After an error it
// returns v, the version with which the merge began.
func (b *builder) result(v Version) (Version, error) {
	root := b.finish()
	b.write()
	if b.err != nil {
		_ = v.File.fd.Truncate(v.File.end) // only to free the disk space
		// The cache may hold nodes of the failed merge, which are not in the file.
		v.File.pool.forgetAll(&v.File.cache)
		return v, b.err
	}
	v.File.end = b.outOffset
	return Version{File: v.File, Live: b.live, root: root}, nil
}

// builder writes a new version of a tree from left to right, copy-on-write.
//
// Level 0 has the leaves. An entry of a higher level has the first key of a child node, and the
// child's ref, which is its offset, size and checksum in the file.
//
// Each level has a list of pending entries. When that list has grown large enough, its first
// entries become a node, and the ref of that node becomes a pending entry of the level above. A
// subtree without changes is not rewritten: its ref is copied into the pending entries of its
// parent's level.
//
// The owner of the tree says by key which new leaves are worth caching (Pool.Hot), and which may be
// split into small ones (Pool.Scattered).
type builder struct {
	file      *File
	levels    []*level
	height    int    // the number of levels to which an entry has been added
	out       []byte // nodes that are not written yet
	outOffset int64  // the offset in the file at which out goes
	leafLimit int    // the size at which leaves are currently cut
	// live is the bytes of the nodes that belong to the new version. The rest of the file is
	// garbage.
	live int64
	err  error
}

// level is a builder's work on one level of the tree.
type level struct {
	pending entryList // the entries that are in no node yet, already encoded
	// readAhead is the buffer for reading the old nodes of this level. They mostly follow each
	// other in the file, so one read fetches several.
	readAhead    window
	oldWasCached bool // whether the old node that was replaced last was in the cache
}

// level returns the builder's state for level n, which it creates if need be.
func (b *builder) level(n int) *level {
	for len(b.levels) <= n {
		b.levels = append(b.levels, new(level))
	}
	return b.levels[n]
}

// release returns b to the pool of builders, so that the next Merge reuses its buffers. If large
// entries have made the buffers grow, b is left to the garbage collector instead.
func (b *builder) release() {
	size := cap(b.out)
	for _, l := range b.levels {
		size += cap(l.pending.data) + cap(l.readAhead.data)
		*l = level{pending: entryList{l.pending.data[:0], l.pending.ends[:0]}, readAhead: l.readAhead}
		l.readAhead.empty()
	}
	if size <= 4*writeBytes {
		*b = builder{levels: b.levels, out: b.out[:0]}
		builders.Put(b)
	}
}

// merge adds the old subtree at r to the new version, with changes applied to it. Children without
// changes are not rewritten. buffer is the read-ahead buffer through which the node at r is read.
func (b *builder) merge(r ref, buffer *window, changes []Entry) {
	if b.err != nil {
		return
	}
	var n node
	n, b.err = b.file.read(r, buffer)
	if b.err != nil {
		return
	}

	// The old node is replaced: it becomes garbage, and leaves the cache.
	b.live -= int64(r.size)
	l := b.level(n.level())
	l.oldWasCached = b.file.pool.forget(&b.file.cache, r)
	b.file.replaced = append(b.file.replaced, r)
	if n.level() == 0 {
		b.mergeLeaf(n, changes)
	} else {
		b.mergeBranch(n, changes)
	}
}

// mergeBranch adds the children of the branch n, with changes applied to them. It alternates
// between keeping a series of children without changes, and merging one child that has some.
func (b *builder) mergeBranch(n node, changes []Entry) {
	for i := 0; i < n.count(); {
		// changed is the first child from i on that has a change, or the count if none has.
		changed := n.count()
		if len(changes) > 0 {
			changed, _ = n.searchFrom(i, changes[0].Key)
		}
		if changed > i {
			// The children before changed stay as they are, and only their refs are copied. The
			// pending entries of the lower levels have smaller keys than those children. So they
			// must become nodes first, to keep the refs in key order.
			for level := range n.level() {
				b.emit(level, b.levels[level].pending.count())
			}
			b.keep(n, i, changed)
			i = changed
			continue
		}

		// Child i gets the changes below the first key of the next child.
		forChild := len(changes)
		if i+1 < n.count() {
			forChild = Below(changes, n.key(i+1))
		}
		b.merge(n.child(i), &b.levels[n.level()-1].readAhead, changes[:forChild])
		changes, i = changes[forChild:], i+1
	}
}

// Below returns how many of the sorted entries have a key less than key. It is fastest when the
// result is small.
func Below(entries []Entry, key []byte) int {
	// Gallop: double end until it passes key, and then search the last half.
	end := 1
	for end < len(entries) && bytes.Compare(entries[end].Key, key) < 0 {
		end *= 2
	}
	compare := func(e Entry, key []byte) int { return bytes.Compare(e.Key, key) }
	n, _ := slices.BinarySearchFunc(entries[end/2:min(end, len(entries))], key, compare)
	return end/2 + n
}

// mergeLeaf adds the entries of the leaf n, with changes applied to them.
func (b *builder) mergeLeaf(n node, changes []Entry) {
	b.leafLimit = b.leafBytes(n, len(changes))
	i := 0
	for _, e := range changes {
		at, replaces := n.searchFrom(i, e.Key)
		b.keep(n, i, at)
		b.add(0, e)
		i = at
		if replaces {
			i++
		}
	}
	b.keep(n, i, n.count())
}

// leafBytes returns the size of the leaves that replace the leaf n, which gets this number of
// changes.
//
// Rewriting a whole leaf for a few changes mostly copies unchanged entries, and the next merge will
// probably do the same. So such a leaf is cut into small leaves. That is done only in a large file,
// and only if Pool.Scattered says that the writes to these keys are spread widely. Small leaves are
// joined again by a merge that has many changes for them, and when the file is copied.
func (b *builder) leafBytes(n node, changes int) int {
	p := b.file.pool
	if changes > fewChanges || b.live <= p.LargeFile || p.Scattered == nil || !p.Scattered(n.key(0)) {
		return nodeBytes
	}
	// len(n)/n.count() is the average size of an entry. With entries of 100 bytes, for example, a
	// small leaf has 800 bytes.
	return min(max(smallLeafBytes, minLeafEntries*len(n)/n.count()), nodeBytes)
}

func (b *builder) addAll(changes []Entry) {
	for _, e := range changes {
		b.add(0, e)
	}
}

// keep adds the entries i to end-1 of the old node n to the new version, unchanged.
func (b *builder) keep(n node, i, end int) {
	if i < end {
		b.levels[n.level()].pending.addFrom(n, i, end)
		b.cut(n.level())
	}
}

// add adds e to the pending entries of a level.
func (b *builder) add(level int, e Entry) {
	switch pending := &b.level(level).pending; {
	case e.Value == nil: // a deleted key is simply left out
	case level == 0 && len(e.Key)+len(e.Value) > maxPending:
		// A large entry gets a leaf to itself, so that it is copied only once.
		b.emit(0, pending.count())
		start := len(b.out)
		b.out = appendLeaf(b.out, e)
		b.addToParent(start)
	default:
		pending.add(e)
		b.cut(level)
	}
}

// cut makes nodes of a level's pending entries until few enough are left. It is called after each
// addition. A branch gets at least two entries however long their keys are, so that each level has
// fewer nodes than the one below.
func (b *builder) cut(level int) {
	b.height = max(b.height, level+1)
	pending := &b.levels[level].pending
	minEntries, size := 2, nodeBytes
	if level == 0 {
		minEntries, size = 1, b.leafLimit
	}
	// While one and a half nodes are pending, fill one node, and leave at least minEntries for
	// the next.
	for pending.count() >= 2*minEntries && pending.size(pending.count()) > size*maxPending/nodeBytes {
		n := minEntries
		for n < pending.count()-minEntries && pending.size(n+1) <= size {
			n++
		}
		b.emit(level, n)
	}
}

// emit makes a node of the first n pending entries of a level.
func (b *builder) emit(level, n int) {
	if n > 0 {
		start := len(b.out)
		b.out = b.levels[level].pending.moveToNode(b.out, level, n)
		b.addToParent(start)
	}
}

// addToParent finishes the node that was just encoded at b.out[start:], and adds its first key and
// its ref to the level above.
func (b *builder) addToParent(start int) {
	n := node(b.out[start:])
	r := ref{offset: b.outOffset + int64(start), size: uint32(len(n)), sum: checksum(n)}
	b.live += int64(r.size)
	b.cacheIfHot(r, n)
	// Tell the owner of the file that the merge is making progress.
	if b.file.Advanced != nil {
		b.file.Advanced()
	}
	var value [refBytes]byte
	above := n.level() + 1
	b.level(above).pending.add(Entry{n.key(0), r.append(value[:0])})
	if len(b.out) >= writeBytes {
		b.write()
	}
	b.cut(above)
}

// cacheIfHot caches a node that this merge has just built, if the next writes are likely to read
// it. That holds for every branch, and for the leaves that Pool.Hot picks.
//
// If the file would take more than a quarter of the cache, only nodes that replace cached ones are
// cached. Restoring or copying that file would otherwise fill the cache.
func (b *builder) cacheIfHot(r ref, n node) {
	p := b.file.pool
	hot := p.Hot != nil && (n.level() > 0 || p.Hot(n.key(0)))
	if !hot || len(n) > maxCacheNode {
		return
	}
	smallFile := b.live <= p.MaxCached/4
	if (smallFile || b.levels[n.level()].oldWasCached) && b.file.CacheHasSpace() {
		p.addToCache(&b.file.cache, r, slices.Clone(n))
	}
}

// write writes the nodes in b.out to the file, unless b has failed, and empties b.out.
func (b *builder) write() {
	if b.err == nil {
		_, b.err = pagecache.WriteAt(b.file.fd, b.out, b.outOffset)
	}
	b.outOffset, b.out = b.outOffset+int64(len(b.out)), b.out[:0]
}

// finish makes nodes of all pending entries, from the leaves upwards. It returns the root, or the
// zero ref if the tree is empty.
func (b *builder) finish() ref {
	for level := 0; level < b.height; level++ {
		pending := &b.levels[level].pending
		// A single entry at the top level needs no branch. Its value is the ref of the root.
		if level > 0 && level == b.height-1 && pending.count() == 1 {
			return readRef(pending.data[len(pending.data)-refBytes:])
		}
		b.emit(level, pending.count())
	}
	return ref{}
}

// Batch collects copies of entries for Merge. After Reset it reuses its memory.
type Batch struct {
	Entries []Entry
	// chunks hold the keys and values. chunks[:used] are in use, and Add appends to the last of
	// those. The others are kept from before a Reset.
	chunks [][]byte
	used   int
	bytes  int
}

// batchChunk is the size of a Batch's chunks. Its first ones are smaller, and a larger entry gets
// one of its own.
const batchChunk = 256 << 10

// Add appends a copy of an entry. Its key must be greater than that of the previous entry.
func (b *Batch) Add(key, value []byte) {
	need := len(key) + len(value)
	if b.used == 0 || need > cap(b.chunks[b.used-1])-len(b.chunks[b.used-1]) {
		b.nextChunk(need)
	}
	chunk := &b.chunks[b.used-1]
	start := len(*chunk)
	*chunk = append(append(*chunk, key...), value...)
	b.bytes += need
	b.Entries = append(b.Entries, Entry{(*chunk)[start:][:len(key)], (*chunk)[start+len(key):]})
}

// nextChunk begins an empty chunk of at least need bytes. It reuses one from before a Reset if that
// is large enough.
func (b *Batch) nextChunk(need int) {
	if b.used == len(b.chunks) {
		b.chunks = append(b.chunks, nil)
	}
	if cap(b.chunks[b.used]) < max(need, 1) {
		b.chunks[b.used] = make([]byte, max(need, min(b.bytes, batchChunk), nodeBytes))
	}
	b.chunks[b.used] = b.chunks[b.used][:0]
	b.used++
}

// entryOverhead is the memory that one element of Batch.Entries takes, including the slice's spare
// capacity.
const entryOverhead = 64

// Bytes returns the approximate memory that the entries take.
func (b *Batch) Bytes() int64 { return int64(b.bytes + entryOverhead*len(b.Entries)) }

// Reset empties the batch. It frees the oversized chunks that were made for single large entries,
// because they would otherwise accumulate.
func (b *Batch) Reset() {
	clear(b.Entries)
	b.Entries, b.used, b.bytes = b.Entries[:0], 0, 0
	b.chunks = slices.DeleteFunc(b.chunks, func(chunk []byte) bool {
		return cap(chunk) > batchChunk
	})
}
