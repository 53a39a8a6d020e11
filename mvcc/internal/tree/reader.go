package tree

import "bytes"

// Map is a Version under two layers.
type Map struct {
	Recent Layer
	Sealed Layer // older than Recent, and on its way to the file
	Stored Version
}

// Reader reads a Map for one goroutine, which holds its file. What it returns stays valid and must not be changed. If Err is
// set, the results so far are incomplete.
type Reader struct {
	Map
	Once bool // keeps the leaves of scans out of the cache
	Err  error

	leaf node // of the last Get; neighbours are often asked for in a row
}

type visit = func(key, value []byte) bool

// Get returns the value of key, or nil.
func (r *Reader) Get(key []byte) []byte {
	if i, found := r.Recent.get(key); found {
		return i.value()
	}
	if i, found := r.Sealed.get(key); found {
		return i.value()
	}
	n := r.leaf
	if n == nil || bytes.Compare(key, n.key(0)) < 0 || bytes.Compare(key, n.key(n.count()-1)) > 0 {
		n = r.node(r.Stored.root, false)
	}
	for n != nil {
		i, found := n.search(key)
		if n.level() > 0 {
			n = r.node(n.child(i), false)
			continue
		}
		if r.leaf = n; !found {
			break
		}
		_, value := n.entry(i)
		return value
	}
	return nil
}

// Scan yields the entries with from <= key < to in order, until yield returns false. The Map must not change meanwhile.
func (r *Reader) Scan(from, to []byte, yield func(key, value []byte) bool) {
	stored := func(yield visit) { r.walk(r.Stored.root, from, yield) }
	sealed := func(yield visit) { r.Sealed.over(from, stored, yield) }
	r.Recent.over(from, sealed, func(key, value []byte) bool {
		return r.Err == nil && bytes.Compare(key, to) < 0 && (value == nil || yield(key, value))
	})
}

func (r *Reader) walk(at ref, from []byte, yield visit) bool {
	n := r.node(at, r.Once)
	if n == nil {
		return false
	}
	i := 0
	if from != nil {
		i, _ = n.search(from)
	}
	for count, leaf := n.count(), n.level() == 0; i < count; i, from = i+1, nil {
		if leaf && !yield(n.entry(i)) || !leaf && !r.walk(n.child(i), from, yield) {
			return false
		}
	}
	return true
}

func (r *Reader) node(at ref, once bool) (n node) {
	if r.Err == nil && at.size > 0 {
		n, r.Err = r.Stored.File.read(at, once)
	}
	return n
}
