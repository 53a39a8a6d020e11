package watch

import (
	"cmp"
	"math/rand/v2"
)

// index finds the watches of a key. It is an interval tree: a treap in the order of first keys, in
// which each node knows the highest end below it. Its shape is random, so no choice of keys
// degrades it. No result depends on the shape.
type index struct{ root *node }

type node struct {
	*watch
	left, right *node
	priority    uint32
	maxEnd      bound
}

// bound is the exclusive end of a range of keys. The empty bound is above all keys.
type bound string

func (b bound) above(key []byte) bool { return b == "" || string(key) < string(b) }

func (w *watch) before(o *watch) bool {
	return cmp.Or(cmp.Compare(w.key, o.key), cmp.Compare(w.serial, o.serial)) < 0
}

func (x *index) add(w *watch) {
	low, high := x.root.split(w)
	x.root = join(join(low, &node{watch: w, priority: rand.Uint32(), maxEnd: w.end}), high)
}

func (x *index) remove(w *watch) { x.root = x.root.without(w) }

// all returns the watches in order. The caller may change the index while it goes through them.
func (x *index) all() []*watch { return x.root.appendAll(nil) }

// appendMatches appends the watches whose range has key. It skips a subtree whose ranges all end at
// or before key, and stops at the first range that begins after key.
func (n *node) appendMatches(to []*watch, key []byte) []*watch {
	for ; n != nil && n.maxEnd.above(key); n = n.right {
		to = n.left.appendMatches(to, key)
		if string(key) < n.key {
			break
		}
		if n.end.above(key) {
			to = append(to, n.watch)
		}
	}
	return to
}

func (n *node) appendAll(to []*watch) []*watch {
	for ; n != nil; n = n.right {
		to = append(n.left.appendAll(to), n.watch)
	}
	return to
}

// split divides the tree into the watches before w and the others.
func (n *node) split(w *watch) (low, high *node) {
	switch {
	case n == nil:
		return nil, nil
	case n.before(w):
		n.right, high = n.right.split(w)
		return n.updateMaxEnd(), high
	default:
		low, n.left = n.left.split(w)
		return low, n.updateMaxEnd()
	}
}

func join(low, high *node) *node {
	switch {
	case low == nil || high == nil:
		return cmp.Or(low, high)
	case low.priority > high.priority:
		low.right = join(low.right, high)
		return low.updateMaxEnd()
	default:
		high.left = join(low, high.left)
		return high.updateMaxEnd()
	}
}

func (n *node) without(w *watch) *node {
	switch {
	case n.watch == w:
		return join(n.left, n.right)
	case n.before(w):
		n.right = n.right.without(w)
	default:
		n.left = n.left.without(w)
	}
	return n.updateMaxEnd()
}

// updateMaxEnd sets maxEnd after a child has changed.
func (n *node) updateMaxEnd() *node {
	n.maxEnd = n.end
	for _, child := range [...]*node{n.left, n.right} {
		if child != nil && n.maxEnd != "" && (child.maxEnd == "" || child.maxEnd > n.maxEnd) {
			n.maxEnd = child.maxEnd
		}
	}
	return n
}
