// Package peek looks up a group in the catalog without copying its entry. It is for the hot path of
// a request, where the copies of a catalog.Group would take 2 KiB of stack. It also finds the next
// free id, tells a member's replica from a former member's, and says whether a node's wait ends.
package peek

import (
	"slices"
	"sort"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// Group returns the entry of the group id, and reports whether the catalog knows that group. It is
// like View.FindGroup, but returns a pointer instead of a copy. The pointer is never nil, and the
// entry must not be changed.
func Group(v *catalog.View, id wire.GroupID) (*catalog.Group, bool) {
	all := v.Groups
	// The entries are sorted by id. Until those of deleted groups are first garbage-collected, the
	// ids normally have no gaps, so try the id as an index before searching.
	if id < wire.GroupID(len(all)) && all[id].ID == id {
		return &all[id], true
	}
	i := sort.Search(len(all), func(i int) bool { return all[i].ID >= id })
	if i < len(all) && all[i].ID == id {
		return &all[i], true
	}
	if v.Swept(id) { // deleted, and its tombstone is garbage-collected
		return &catalog.Group{ID: id, Deleted: true}, true
	}
	return &catalog.Group{}, false
}

// NextGroupID returns the id that the catalog gives to the next group or import. The catalog's own
// search for it is not exported, because users do not need it.
func NextGroupID(v *catalog.View) wire.GroupID {
	for id := max(v.Spent, v.Recovery().FirstFree); ; id++ {
		_, isGroup := Group(v, id)
		_, isImport := v.FindImport(id)
		if !isGroup && !isImport {
			return id
		}
	}
}

// HasLeft reports whether the live data group id has removed the node whose catalog is v. own is
// the membership at that node's replica, which may know of a later change than the catalog.
func HasLeft(v *catalog.View, id wire.GroupID, own *wire.Membership) bool {
	g, found := Group(v, id)
	if !found || g.Deleted || id == wire.MetadataGroup {
		return false
	}
	self := v.Identity.NodeID
	isAddedAgain := own.Index > g.Members.Index && own.Contains(self)
	return !g.Members.Contains(self) && !isAddedAgain
}

// WaitEnds reports whether fragile groups (catalog.View.IsFragile) hold up the node id only for
// replace-after, if it waits to be admitted without its data directory. The steward acts on that,
// and the status announces it.
func WaitEnds(v *catalog.View, id wire.NodeID) bool {
	needed, _ := catalog.LevelOf(catalog.ReplaceNodeLate{})
	return v.Level() >= needed && v.ReplaceAfter() > 0 && !slices.Contains(v.Wishes().Maintenance, id)
}
