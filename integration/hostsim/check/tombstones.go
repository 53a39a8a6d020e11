package check

import (
	"fmt"

	"flotilla/raft/wire"
)

// Tombstones checks that a node never serves a deleted group after it has removed its replica, even
// after a restart.
type Tombstones struct {
	nodes [][]bool
}

// Ended records that node, whose catalog has g as deleted, has no replica of it.
func (c *Tombstones) Ended(node wire.NodeID, g wire.GroupID) {
	*at(at(&c.nodes, node), g) = true
}

// Served records that node sends a message of g, applies a command or creates a replica. Relaying
// an answer does not count.
func (c *Tombstones) Served(node wire.NodeID, g wire.GroupID) error {
	if *at(at(&c.nodes, node), g) {
		return fmt.Errorf("node %d serves group %d, which was deleted and had ended there", node, g)
	}
	return nil
}
