package disk

import (
	"math/rand/v2"
	"slices"
	"time"
)

// Creating, renaming or removing a file changes the names in a directory. Such a change is visible
// immediately, but a power cut may undo it until the directory is synced. This file keeps the list
// of those pending changes for the simulated disk. The type node is a file or a directory of that
// disk, and not a node of the cluster.
//
// A change also becomes durable automatically once it is maxChangeAge old, or once maxChanges later
// ones are pending. A real file system makes changes durable even sooner. Without these limits, a
// directory that nobody syncs would hold all its deleted files in memory.
const (
	maxChangeAge = time.Minute
	maxChanges   = 256
)

// binding records that one name in the directory dir referred to the node before, and now refers to
// the node after. A nil node means that the name does not exist. A rename has two bindings, one for
// each name.
type binding struct {
	dir           *node
	name          string
	before, after *node
}

// set makes the binding's name refer to n, or removes the name if n is nil.
func (b binding) set(n *node) {
	if n == nil {
		delete(b.dir.entries, b.name)
	} else {
		b.dir.entries[b.name] = n
	}
}

// overlaps reports whether two bindings concern the same name, or the same file or directory.
func (b binding) overlaps(other binding) bool {
	shared := func(n *node) bool { return n != nil && (n == other.before || n == other.after) }
	return (b.dir == other.dir && b.name == other.name) || shared(b.before) || shared(b.after)
}

// nameChange is one call that changed names, such as a create, rename or unlink. It survives a
// power cut whole or not at all.
type nameChange struct {
	bindings []binding
	// needsAllEarlier is set for a call that removes or renames a directory, or moves a file to
	// another directory. If such a call survived while an earlier change was undone, files could
	// become unreachable. So it survives only together with all earlier changes.
	needsAllEarlier bool
	at              time.Time
}

// needs reports whether c can be durable only if the earlier change is too.
func (c nameChange) needs(earlier nameChange) bool {
	return c.needsAllEarlier ||
		slices.ContainsFunc(c.bindings, func(b binding) bool {
			return slices.ContainsFunc(earlier.bindings, b.overlaps)
		})
}

// nameChanges are the changes of names that are not durable yet, the oldest first. The directories
// already show them.
type nameChanges []nameChange

// add records the new change c. It drops the changes that exceed maxChanges or maxChangeAge from
// the list, which makes them durable.
func (cs *nameChanges) add(c nameChange) {
	*cs = append(*cs, c)
	for len(*cs) > maxChanges || c.at.Sub((*cs)[0].at) > maxChangeAge {
		*cs = slices.Delete(*cs, 0, 1)
	}
}

// sync makes the changes in dir durable, together with the earlier changes that they need.
func (cs *nameChanges) sync(dir *node) {
	// A change becomes durable if it is in dir, or if a later change that becomes durable needs it.
	// Go from the newest change to the oldest, so that those later changes are already known.
	var durable, left nameChanges
	for _, c := range slices.Backward(*cs) {
		inDir := slices.ContainsFunc(c.bindings, func(b binding) bool { return b.dir == dir })
		if inDir || slices.ContainsFunc(durable, func(later nameChange) bool { return later.needs(c) }) {
			durable = append(durable, c)
		} else {
			left = append(left, c)
		}
	}
	slices.Reverse(left)
	*cs = left
}

// powerCut keeps each change with the probability chance, provided that all the changes it needs
// were kept. It undoes the others, newest first, and counts them in lost.
func (cs *nameChanges) powerCut(rng *rand.Rand, chance float64, lost *losses) {
	var undone nameChanges
	for _, c := range *cs {
		forget := rng.Float64() >= chance || slices.ContainsFunc(undone, c.needs)
		if forget {
			undone = append(undone, c)
		}
		// The first argument says that the change was not synced, which holds for all in the list.
		lost.names.count(true, forget)
	}
	for _, c := range slices.Backward(undone) {
		for _, b := range c.bindings {
			b.set(b.before)
		}
	}
	*cs = nil
}
