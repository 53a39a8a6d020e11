package check

import (
	"fmt"

	"flotilla/raft/wire"
)

// Elections checks that a group has at most one leader per term (thesis section 3.6.3).
type Elections struct {
	groups []map[wire.Term]wire.NodeID
}

// Led records that some node sees leader as the leader of group g in term.
func (c *Elections) Led(g wire.GroupID, term wire.Term, leader wire.NodeID) error {
	terms := at(&c.groups, g)
	if was, known := (*terms)[term]; known && was != leader {
		return fmt.Errorf("node %d leads group %d in term %d, which node %d has led", leader, g, term, was)
	}
	set(terms, term, leader)
	return nil
}

// Leader returns the leader of group g in term, or NoNode if none is known.
func (c *Elections) Leader(g wire.GroupID, term wire.Term) wire.NodeID {
	return (*at(&c.groups, g))[term]
}
