package watch

import (
	"cmp"
	"math/rand/v2"
)

// index finds the watches whose range contains a key.
//
// It is an interval tree. Each node is one watch, with the range from w.key up to w.end. The tree
// is a binary search tree, ordered by w.key, and by the watch's serial number if keys are equal.
// Each node also has the highest end in its subtree (maxEnd), so a search can skip subtrees that
// end too early.
//
// The tree is balanced as a treap: each node has a random priority, and no child has a higher one
// than its parent. So its shape is random, and no choice of keys degrades it. No result depends on
// the shape.
type index struct{ root *node }

type node struct {
	*watch
	left, right *node
	priority    uint32
	maxEnd      bound
}

// bound is the exclusive end of a range of keys. The empty bound is above all keys.
type bound string

// above reports whether key lies below the bound b.
func (b bound) above(key []byte) bool { return b == "" || string(key) < string(b) }

// before reports whether w precedes o in the order of the tree.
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

// appendMatches appends to matches the watches of n's subtree whose range contains key. It skips a
// subtree whose ranges all end at or before key, and stops at the first range that begins
// after key.
func (n *node) appendMatches(matches []*watch, key []byte) []*watch {
	for ; n != nil && n.maxEnd.above(key); n = n.right {
		matches = n.left.appendMatches(matches, key)
		if string(key) < n.key {
			break
		}
		if n.end.above(key) {
			matches = append(matches, n.watch)
		}
	}
	return matches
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

// join merges two trees into one. All watches of low must come before all watches of high.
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

// without returns the tree with w removed. The tree must contain w.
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

// updateMaxEnd recomputes n.maxEnd after a child has changed, and returns n.
func (n *node) updateMaxEnd() *node {
	n.maxEnd = n.end
	for _, child := range [...]*node{n.left, n.right} {
		// Take the higher of the two bounds. The empty bound is the highest of all.
		if child != nil && n.maxEnd != "" && (child.maxEnd == "" || child.maxEnd > n.maxEnd) {
			n.maxEnd = child.maxEnd
		}
	}
	return n
}
