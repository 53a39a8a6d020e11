package tree

import (
	"bytes"
	"sync"
)

// Map is an ordered map from keys to values. It consists of a B+tree in a file, and two layers of
// newer changes in memory. A key is looked up in Recent, then in Sealed, and then in Stored, and
// the first that has the key decides. A change with a nil value is a deletion.
type Map struct {
	Recent Layer
	Sealed Layer // changes that are being written to the file
	// Stored is the tree as it was in the file at one time.
	Stored Version
}

// Reader reads a Map. It is for one goroutine, which must keep the Map's file open meanwhile
// (File.Hold). The slices that a Reader returns must not be changed, and stay valid unless a method
// says otherwise. If Err is set, a read has failed and the results so far are incomplete.
//
// The tree consists of nodes. A leaf has level 0, and holds keys and values. A branch has a higher
// level, and holds a ref for each child, which is the child's offset and size in the file.
//
// A node is read in one of two ways, which the argument buffer of several methods selects. If
// buffer is nil, the node goes to the cache that all Readers share, and stays valid. Otherwise it
// is read into that buffer (a window), bypasses the cache, and is valid only until the buffer is
// used again.
type Reader struct {
	Map
	Once bool // if set, scans bypass the cache, and an entry is valid only during its yield
	Err  error

	// Neighbouring keys are often asked for in a row, so the Reader keeps three nodes. cachedLeaf
	// is the leaf of the last Get, and uncachedLeaf the leaf of the last GetUncached or
	// GetSparingly. parent is the last branch that a lookup has passed on its way to a leaf.
	cachedLeaf, uncachedLeaf, parent node
	buffer                           window // for a leaf that is not cached
	prefetched                       ref    // the leaf of the last Prefetch
}

// visit is called for each entry of a scan, and returns false to stop it.
type visit = func(key, value []byte) bool

// largeBuffers is a pool of the buffers into which Readers have read large values. Allocating such
// a buffer costs more than the read. Reader.Emptied puts a large buffer here instead of passing it
// to the next Reader, which might serve only small reads and would keep it from being garbage
// collected.
var largeBuffers sync.Pool

// Emptied returns an empty Reader to use in place of r. The new Reader takes over r's buffer if
// that is small. Values that r has returned from its buffer become invalid.
func (r *Reader) Emptied() (next Reader) {
	if cap(r.buffer.data) <= maxReadAhead {
		next.buffer.data = r.buffer.data[:0]
	} else {
		largeBuffers.Put(new(r.buffer.data[:0]))
	}
	return next
}

// Get returns the value of key, or nil.
func (r *Reader) Get(key []byte) []byte { return r.find(key, cacheAlways) }

// GetUncached is like Get, but does not add the leaf to the cache. It is for long series of
// lookups, which would evict everything else. The value is valid until the next GetUncached or
// GetSparingly.
func (r *Reader) GetUncached(key []byte) []byte { return r.find(key, cacheNever) }

// GetSparingly is like GetUncached, but does cache a leaf that is likely to be read often enough
// (admission.go).
func (r *Reader) GetSparingly(key []byte) []byte { return r.find(key, cacheIfAdmitted) }

// caching says whether a lookup caches a leaf that it has read from the file.
type caching int

const (
	cacheAlways caching = iota
	cacheNever
	cacheIfAdmitted
)

// find looks key up in the layers, and then in the file.
func (r *Reader) find(key []byte, how caching) []byte {
	if value, found := r.findInLayers(key); found {
		return value
	}

	// Choose the field in which the leaf is remembered, and the buffer to read it into. With a nil
	// buffer the leaf goes to the cache.
	leaf, buffer := &r.uncachedLeaf, &r.buffer
	if how == cacheAlways {
		leaf, buffer = &r.cachedLeaf, nil
	}
	if !leaf.covers(key) {
		*leaf = r.descendToLeaf(key, how, buffer)
		if *leaf == nil {
			return nil
		}
	}

	if i, found := leaf.search(key); found {
		_, value := leaf.entry(i)
		return value
	}
	return nil
}

func (r *Reader) findInLayers(key []byte) (value []byte, found bool) {
	if value, found := r.Recent.get(key); found {
		return value, true
	}
	return r.Sealed.get(key)
}

// descendToLeaf returns the leaf in which key belongs. It returns nil if the tree is empty, a read
// fails, or that leaf is large and lacks the key.
func (r *Reader) descendToLeaf(key []byte, how caching, buffer *window) node {
	n := r.lowestBranch(key)
	if n == nil || n.level() == 0 {
		return n
	}
	switch i, found := n.search(key); {
	case !found && n.hasLargeLeafAt(i):
		return nil
	case how == cacheIfAdmitted:
		return r.admittedLeaf(n.child(i), key)
	default:
		return r.child(n, i, buffer)
	}
}

// lowestBranch returns the parent of the leaf in which key belongs, or that leaf if it is the root.
// It returns nil if the tree is empty or a read fails.
//
// It begins at the branch of the last lookup if that covers key, and otherwise at the root.
func (r *Reader) lowestBranch(key []byte) node {
	n := r.parent
	if !n.covers(key) {
		n = r.node(r.Stored.root, nil)
	}
	for n != nil && n.level() > 1 {
		i, _ := n.search(key)
		n = r.child(n, i, nil)
	}
	if n != nil && n.level() == 1 {
		r.parent = n
	}
	return n
}

// admittedLeaf returns the leaf at the given place in the file, for a lookup of key. A leaf that is
// not cached yet enters the cache only if admits (admission.go) finds that worthwhile. Otherwise it
// is read into r's buffer.
func (r *Reader) admittedLeaf(at ref, key []byte) node {
	if n := r.Stored.File.cache.get(at); n != nil && r.Err == nil {
		return n
	}
	if r.Stored.admits(at, key) {
		return r.node(at, nil)
	}
	return r.node(at, &r.buffer)
}

// covers reports whether key lies between the first and the last key of n. n may be nil.
func (n node) covers(key []byte) bool {
	return n != nil && bytes.Compare(key, n.key(n.count()-1)) <= 0 && bytes.Compare(key, n.key(0)) >= 0
}

// hasLargeLeafAt reports whether child i of the branch n is a large leaf. Its only key is n.key(i),
// so a reader that wants other keys need not read it.
func (n node) hasLargeLeafAt(i int) bool { return n.level() == 1 && n.child(i).size > maxSharedLeaf }

// Scan yields the entries with from <= key < to in order, until yield returns false. The Map must
// not change meanwhile.
//
// For example, the file has a=1, b=1 and d=1, and the layers have a deletion of b, c=2 and e=2. The
// walk of the file yields a=1, drops b, and yields c=2 before d=1. The last loop yields e=2.
func (r *Reader) Scan(from, to []byte, yield func(key, value []byte) bool) {
	var buffer *window
	if r.Once {
		buffer = new(window)
	}

	// layers yields the changes of both layers in key order. For a key in both, it yields that
	// of Recent.
	layers := overlay{r.Recent.seek(from, to), r.Sealed.seek(from, to)}
	// emit reports whether the scan goes on. It skips a deletion, which has a nil value.
	emit := func(key, value []byte) bool {
		if r.Err != nil || bytes.Compare(key, to) >= 0 {
			return false
		}
		return value == nil || yield(key, value)
	}

	// Merge the two sorted streams. Before each stored entry, emit the changes up to its key. A
	// change with the same key replaces it.
	change, hasChange := layers.next()
	more := r.walk(r.node(r.Stored.root, nil), from, to, buffer, func(key, value []byte) bool {
		for hasChange {
			c := bytes.Compare(change.Key, key)
			if c > 0 {
				break
			}
			if !emit(change.Key, change.Value) {
				return false
			}
			change, hasChange = layers.next()
			if c == 0 {
				return true
			}
		}
		return emit(key, value)
	})
	// Emit the changes that lie after the last stored entry.
	for more && hasChange && emit(change.Key, change.Value) {
		change, hasChange = layers.next()
	}
}

// walk yields the entries of the subtree n, beginning at the key from. It reads no node that begins
// at or after the key to, but may yield such keys from its last leaf. It returns false if yield has
// stopped it or a read has failed.
func (r *Reader) walk(n node, from, to []byte, buffer *window, yield visit) bool {
	if n == nil {
		return r.Err == nil
	}
	i := 0
	if from != nil {
		i, _ = n.search(from)
	}
	count := n.count()
	if n.level() == 0 {
		for ; i < count; i++ {
			if !yield(n.entry(i)) {
				return false
			}
		}
		return true
	}
	if n.hasLargeLeafAt(i) && bytes.Compare(n.key(i), from) < 0 {
		i++
	}
	for ; i < count && bytes.Compare(n.key(i), to) < 0; i++ {
		if !r.walk(r.child(n, i, buffer), from, to, buffer, yield) {
			return false
		}
		from = nil // the later children are walked from their start
	}
	return true
}

// child reads child i of the branch n. It uses buffer only for a leaf, so branches are
// always cached.
func (r *Reader) child(n node, i int, buffer *window) node {
	if n.level() > 1 {
		buffer = nil
	}
	return r.node(n.child(i), buffer)
}

// node reads the node at the given place in the file. It returns nil for the zero ref, which stands
// for the empty tree, and once r.Err is set.
func (r *Reader) node(at ref, buffer *window) (n node) {
	// For a large leaf that the Reader's own buffer cannot hold, borrow one from the pool.
	if buffer == &r.buffer && at.size > maxReadAhead && cap(buffer.data) < int(at.size) {
		if large, ok := largeBuffers.Get().(*[]byte); ok {
			buffer.data = *large
		}
	}
	if r.Err == nil && at.size > 0 {
		n, r.Err = r.Stored.File.read(at, buffer)
	}
	return n
}
