package check

import (
	"fmt"

	"flotilla/raft/wire"
)

// Readiness checks that each process of a node becomes ready at most once, and only when group 0
// has applied an entry of the current leader's term there. A process is identified by its
// incarnation, which counts the node's starts.
type Readiness struct {
	readyIn []int // by node: the incarnation that has last become ready
}

// BecameReady records that node has become ready, and returns an error if it should not have. term
// is the current term of group 0, and applied is the term of the last entry of group 0 that the
// node has applied.
func (c *Readiness) BecameReady(node wire.NodeID, incarnation int, term, applied wire.Term) error {
	// The function at returns a pointer to an element of a slice, and grows the slice if needed.
	if *at(&c.readyIn, node) == incarnation {
		return fmt.Errorf("node %d is ready twice in incarnation %d", node, incarnation)
	}
	*at(&c.readyIn, node) = incarnation
	if applied != term {
		return fmt.Errorf("node %d is ready in term %d and has applied an entry of term %d", node, term, applied)
	}
	return nil
}

// Watchers checks the applied index that a multiraft.Watcher reports. It must never fall while the
// process runs, and never be ahead of the state machine.
type Watchers struct {
	nodes [][]lastReport // by node, and then by group
}

// lastReport is the index that a watcher has last reported, and the process in which it did so.
type lastReport struct {
	incarnation int
	applied     wire.Index
}

// Saw checks the index applied, which the watcher of group g reports at node. next is the index of
// the command that the machine is about to apply, or 0 if unknown.
func (c *Watchers) Saw(node wire.NodeID, incarnation int, g wire.GroupID, applied, next wire.Index) error {
	s := at(at(&c.nodes, node), g)
	if s.incarnation == incarnation && applied < s.applied {
		return fmt.Errorf("node %d's watcher of group %d falls from %d to %d", node, g, s.applied, applied)
	}
	if next != 0 && applied >= next {
		return fmt.Errorf("node %d's watcher of group %d says %d before the machine has been given %d",
			node, g, applied, next)
	}
	*s = lastReport{incarnation, applied}
	return nil
}

// Ended records that node's replica of g was removed. A new one starts from zero.
func (c *Watchers) Ended(node wire.NodeID, g wire.GroupID) {
	*at(at(&c.nodes, node), g) = lastReport{}
}
