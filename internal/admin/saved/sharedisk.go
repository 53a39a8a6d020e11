package saved

import (
	"slices"

	"flotilla/catalog"
)

// ShareDisk reports whether two catalogs list the same data directory for some node. A node's
// Generation identifies its directory.
//
// The cluster's id is not enough to show that two catalogs belong to one history. A cluster that is
// bootstrapped again with the same flags gets the id and the group numbers of the lost one, but has
// new directories.
func ShareDisk(a, b *catalog.View) bool {
	return slices.ContainsFunc(a.Topology.Nodes, func(n catalog.Node) bool {
		other, _ := b.Topology.Find(n.ID)
		return n.Generation != 0 && n.Generation == other.Generation
	})
}
