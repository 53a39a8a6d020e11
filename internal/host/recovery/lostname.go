package recovery

import (
	"flotilla/catalog"
	"flotilla/raft/wire"
)

// AwaitsName reports whether view has the group id as the successor of a restore in place that has
// not got its real name yet, or as an import that has not ended.
func AwaitsName(view *catalog.View, id wire.GroupID) bool {
	_, isImport := view.FindImport(id)
	return isImport || view.StageOf(id).AwaitsName()
}

// GotNameAfter reports whether the group named has got a name later than the group owner, which
// may be 0. Some source shows named with that name, through a change that view lacks.
//
// A higher id says so, but a lower one does not say the opposite. A successor gets its id when its
// restore begins, and its name only at the end, so it may replace a keyspace that is younger.
func GotNameAfter(view *catalog.View, named, owner wire.GroupID) bool {
	if named >= owner || !AwaitsName(view, named) {
		return named > owner
	}
	// A recovery of group 0 has ended the restore, so a group from after it is the later one.
	for _, f := range view.Recovery().Forks {
		if named < f.FirstFree {
			return owner < f.FirstFree
		}
	}
	return true
}
