package tree

import (
	"bytes"
	"slices"
	"sync"

	"flotilla/internal/writeback"
)

const writeBytes = 256 << 10

var writeBuffers = sync.Pool{New: func() any { return new([writeBytes + 4*nodeBytes]byte) }}

// Merge appends the nodes that changes alter, and returns the new version. The keys of changes must rise. Nothing is durable
// before Commit.
func (v Version) Merge(changes []Entry) (Version, error) {
	if len(changes) == 0 {
		return v, nil
	}
	buffer := writeBuffers.Get().(*[writeBytes + 4*nodeBytes]byte)
	defer writeBuffers.Put(buffer)
	b := builder{file: v.File, at: v.File.next(), live: v.Live, out: buffer[:0]}
	if v.root == (ref{}) {
		b.addAll(changes)
	} else {
		b.merge(v.root, changes)
	}
	root := b.finish()
	if b.write(); b.err != nil {
		_ = v.File.fd.Truncate(v.File.end) // only to give the room back
		v.File.pool.forgetAll(&v.File.cache)
		return v, b.err
	}
	v.File.end = b.at
	return Version{File: v.File, Live: b.live, root: root}, nil
}

// builder writes a tree from left to right.
type builder struct {
	file   *File
	levels []pending
	out    []byte // nodes that are not written yet
	at     int64  // where out goes
	live   int64
	err    error
}

// pending has the entries of one level that are in no node yet.
type pending struct {
	entries []Entry
	bytes   int
}

// merge adds the subtree at r with changes made to it. It reuses the children that have none.
func (b *builder) merge(r ref, changes []Entry) {
	if b.err != nil {
		return
	}
	var n node
	if n, b.err = b.file.read(r, new(window)); b.err != nil {
		return
	}
	b.live -= int64(r.size)
	b.file.pool.forget(&b.file.cache, r)
	if n.level() == 0 {
		b.mergeLeaf(n, changes)
		return
	}
	for i := range n.count() {
		own := len(changes)
		if i+1 < n.count() {
			own = Below(changes, n.key(i+1))
		}
		if own > 0 {
			b.merge(n.child(i), changes[:own])
			changes = changes[own:]
			continue
		}
		for level := 0; level < min(n.level(), len(b.levels)); level++ {
			b.emit(level, len(b.levels[level].entries))
		}
		key, value := n.entry(i)
		b.add(n.level(), Entry{key, value})
	}
}

// Below returns how many of the sorted entries are below key.
func Below(entries []Entry, key []byte) int {
	n, _ := slices.BinarySearchFunc(entries, key, func(e Entry, key []byte) int { return bytes.Compare(e.Key, key) })
	return n
}

func (b *builder) mergeLeaf(n node, changes []Entry) {
	for i := range n.count() {
		key, value := n.entry(i)
		for len(changes) > 0 {
			c := bytes.Compare(changes[0].Key, key)
			if c > 0 {
				break
			} else if c == 0 {
				value = nil
			}
			b.add(0, changes[0])
			changes = changes[1:]
		}
		b.add(0, Entry{key, value})
	}
	b.addAll(changes)
}

func (b *builder) addAll(changes []Entry) {
	for _, e := range changes {
		b.add(0, e)
	}
}

// add cuts a node only when half of another is left over, so that an insertion into a full node leaves no tiny one. A branch gets
// at least two entries however long their keys are, so that each level has fewer nodes than the one below.
func (b *builder) add(level int, e Entry) {
	if e.Value == nil {
		return
	}
	for len(b.levels) <= level {
		b.levels = append(b.levels, pending{})
	}
	p, least := &b.levels[level], min(level+1, 2)
	p.entries, p.bytes = append(p.entries, e), p.bytes+e.size()
	for ; p.bytes > nodeBytes*3/2 && len(p.entries) >= 2*least; p = &b.levels[level] {
		n := 0
		for size := 0; n < least || n < len(p.entries)-least && size+p.entries[n].size() <= nodeBytes; n++ {
			size += p.entries[n].size()
		}
		b.emit(level, n)
	}
}

// emit makes a node of the first n pending entries of a level.
func (b *builder) emit(level, n int) {
	if n == 0 {
		return
	}
	p, start := &b.levels[level], len(b.out)
	b.out = appendNode(b.out, level, p.entries[:n])
	r := ref{b.at + int64(start), uint32(len(b.out) - start), checksum(b.out[start:])}
	b.live += int64(r.size)
	b.cacheIfHot(r, b.out[start:])
	parent := Entry{p.entries[0].Key, r.append(make([]byte, 0, refBytes))}
	for _, e := range p.entries[:n] {
		p.bytes -= e.size()
	}
	p.entries = append(p.entries[:0], p.entries[n:]...)
	if len(b.out) >= writeBytes {
		b.write()
	}
	b.add(level+1, parent)
}

// cacheIfHot spares the next writes a read of what this merge has just written. It leaves a large file out, because restoring
// or rewriting that would fill the cache.
func (b *builder) cacheIfHot(r ref, n node) {
	p := b.file.pool
	hot := p.Hot != nil && (n.level() > 0 || p.Hot(n.key(0)))
	if hot && len(n) <= maxCacheNode && b.live <= p.MaxCached/4 && b.file.CacheHasRoom() {
		p.remember(&b.file.cache, r, slices.Clone(n))
	}
}

func (b *builder) write() {
	if b.err == nil {
		_, b.err = writeback.WriteAt(b.file.fd, b.out, b.at)
	}
	b.at, b.out = b.at+int64(len(b.out)), b.out[:0]
}

// finish emits all that is pending and returns the root.
func (b *builder) finish() ref {
	for level := 0; level < len(b.levels); level++ {
		entries := b.levels[level].entries
		if level > 0 && level == len(b.levels)-1 && len(entries) == 1 {
			return readRef(entries[0].Value)
		}
		b.emit(level, len(entries))
	}
	return ref{}
}

// Batch gathers copies of entries for Merge, in memory that Reset keeps.
type Batch struct {
	Entries []Entry
	data    []byte
}

// Add appends an entry, whose key must be above the last.
func (b *Batch) Add(key, value []byte) {
	start := len(b.data)
	if need := len(key) + len(value); need > cap(b.data)-start {
		b.data = slices.Grow(b.data, start+need) // earlier entries keep the old arrays alive, so there must be few
	}
	b.data = append(append(b.data, key...), value...)
	b.Entries = append(b.Entries, Entry{b.data[start:][:len(key)], b.data[start+len(key):]})
}

// entryOverhead is the memory of an Entry, in a list that grows.
const entryOverhead = 64

// Bytes returns about the memory that the entries take.
func (b *Batch) Bytes() int64 { return int64(len(b.data) + entryOverhead*len(b.Entries)) }

// Reset empties the batch.
func (b *Batch) Reset() { b.Entries, b.data = b.Entries[:0], b.data[:0] }
