package check

import (
	"fmt"

	"flotilla/raft/wire"
)

// Readiness checks that a process becomes ready once, when group 0 has applied an entry of the
// current leader's term.
type Readiness struct {
	readyIn []int // by node: the incarnation that has last become ready
}

// BecameReady records that node became ready in term. applied is the term of group 0's last applied
// entry there.
func (c *Readiness) BecameReady(node wire.NodeID, incarnation int, term, applied wire.Term) error {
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
	nodes [][]lastReport
}

// lastReport is the index that a watcher has last reported, and the process in which it did so.
type lastReport struct {
	incarnation int
	applied     wire.Index
}

// Saw checks a watcher's index. next is the index of the machine's next command, or 0 if unknown.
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
