// Package peek reads the catalog on the hot path of a request, where the copies of a catalog.Group
// would take 2 KiB of stack.
package peek

import (
	"sort"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// Group is View.FindGroup without a copy. The result is never nil, and must not be changed.
func Group(v *catalog.View, id wire.GroupID) (*catalog.Group, bool) {
	all := v.Groups
	if id < wire.GroupID(len(all)) && all[id].ID == id { // ids have no gaps before the first sweep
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
