package placement

import (
	"flotilla/catalog"
	"flotilla/raft/wire"
)

// CalledOff returns the commands that cancel the abandoned imports of node self.
//
// An import makes a new group from a saved state. It first reserves a group id in the catalog
// (View.Imports), with a random token for this attempt. It then builds the first replica at its
// node. Last, an EndImport either creates the group or cancels the import. A cancelled import
// leaves a tombstone, which is the catalog's record of a deleted group.
//
// An import is abandoned if its node is not running it any more. isRunning reports whether this
// process is running the import with a token. It is false for all imports from before a restart.
func CalledOff(v *catalog.View, self wire.NodeID, isRunning func(token uint64) bool) []catalog.EndImport {
	var out []catalog.EndImport
	for _, i := range v.Imports {
		if i.Node == self && !isRunning(i.Token) {
			out = append(out, catalog.EndImport{ID: i.ID, Token: i.Token})
		}
	}
	return out
}

// Leftovers returns those orphans whose groups have been deleted, so that their files can be
// removed. An orphan is a group with files on this node but no replica. The files of a failed
// import stay until its tombstone arrives, because an EndImport with an unknown outcome may still
// have created the group.
func Leftovers(v *catalog.View, orphans []wire.GroupID) []wire.GroupID {
	var out []wire.GroupID
	for _, id := range orphans {
		if g, _ := v.FindGroup(id); g.Deleted {
			out = append(out, id)
		}
	}
	return out
}

// Open reports whether group id may accept commands. During its import it may not, because the
// import could still be cancelled, which would lose acknowledged commands.
func Open(v *catalog.View, id wire.GroupID) bool {
	g, found := v.FindGroup(id)
	return found && !g.Deleted
}
