package check

import (
	"fmt"

	"flotilla/raft/wire"
)

// Tombstones checks that a node never serves a deleted group after it has removed its replica, even
// after a restart. A tombstone is the catalog's record of a deleted group.
type Tombstones struct {
	// nodes[n][g] is true once Ended was called for node n and group g. The function at returns a
	// pointer to an element, and grows the slice as needed.
	nodes [][]bool
}

// Ended records that group g has ended at a node: the node's catalog lists g as deleted, and the
// node has no replica of g.
func (c *Tombstones) Ended(node wire.NodeID, g wire.GroupID) {
	*at(at(&c.nodes, node), g) = true
}

// Served returns an error if group g has ended at the node. Call it when the node sends a message
// of g, applies a command of g or creates a replica of g. Relaying an answer does not count.
func (c *Tombstones) Served(node wire.NodeID, g wire.GroupID) error {
	if *at(at(&c.nodes, node), g) {
		return fmt.Errorf("node %d serves group %d, which was deleted and had ended there", node, g)
	}
	return nil
}
