package check

import (
	"fmt"

	"flotilla/epoch"
	"flotilla/raft/wire"
)

// Epochs checks the cluster's epochs, the numbers that leaders of group 0 allocate so that nodes
// can refuse outdated senders. Each epoch belongs to one term of group 0, epochs rise by exactly
// one, and no node uses an epoch before it is allocated.
//
// A node has observed an epoch once it has seen it on any frame, and has applied it once its own
// catalog has it.
type Epochs struct {
	terms []wire.Term // the term of each epoch, indexed by epoch; epoch 0 has term 0
	lost  epoch.Epoch // the last epoch that Forget has dropped; a node may still have observed it
}

// Applied checks the epoch e of a node that has just applied a command of group 0. term is the term
// in which, according to that node, e was allocated. An epoch counts as allocated when the first
// node reports it. It must then be the next epoch, and have a later term than the one before. All
// other nodes must report the same term for it.
func (c *Epochs) Applied(node wire.NodeID, e epoch.Epoch, term wire.Term) error {
	if len(c.terms) == 0 {
		c.terms = []wire.Term{0}
	}
	last := epoch.Epoch(len(c.terms) - 1)
	switch {
	case e > last+1:
		return fmt.Errorf("node %d applies epoch %d, the last one allocated is %d", node, e, last)
	case e == last+1 && term <= c.terms[last]:
		return fmt.Errorf("node %d applies epoch %d of term %d, epoch %d was allocated in term %d",
			node, e, term, last, c.terms[last])
	case e == last+1:
		c.terms = append(c.terms, term)
	case c.terms[e] != term:
		return fmt.Errorf("node %d has epoch %d of term %d, it was allocated in term %d", node, e, term, c.terms[e])
	}
	return nil
}

// Stamped checks the two epochs with which a node stamps an outgoing frame. The applied epoch must
// not be above the observed one, and the observed one must have been allocated.
func (c *Epochs) Stamped(node wire.NodeID, s epoch.Stamp) error {
	last := max(c.Allocated(), c.lost)
	if s.Applied > s.Observed || s.Observed > last {
		return fmt.Errorf("node %d stamps a frame with applied epoch %d, observed %d; the last one allocated is %d",
			node, s.Applied, s.Observed, last)
	}
	return nil
}

// Forget drops the epochs after e. Call it when a majority of group 0 is lost, and those epochs
// with it.
func (c *Epochs) Forget(e epoch.Epoch) {
	c.lost = c.Allocated()
	c.terms = c.terms[:min(int(e)+1, len(c.terms))]
}

// Leap allocates all epochs up to e in one step and with the same term, as the recovery from a lost
// majority does.
func (c *Epochs) Leap(e epoch.Epoch, term wire.Term) {
	for c.Allocated() < e {
		c.terms = append(c.terms, term)
	}
}

// Allocated returns the last epoch allocated.
func (c *Epochs) Allocated() epoch.Epoch { return epoch.Epoch(max(len(c.terms), 1) - 1) }

// Fence checks that a receiver refuses a frame whose sender has observed only an older epoch than
// the receiver has applied. Some requests, such as forwarded ones, need authority: their sender
// must have applied the receiver's epoch, not just observed it.
type Fence struct{}

// Reached checks a frame's stamp when its messages are handed to groups, or its request to a
// handler. applied is the receiver's applied epoch.
func (Fence) Reached(node wire.NodeID, applied epoch.Epoch, s epoch.Stamp, needsAuthority bool) error {
	if s.Observed < applied || (needsAuthority && s.Applied < applied) {
		return fmt.Errorf("a frame of epoch %d, authority %d, reaches a group on node %d, which has applied epoch %d",
			s.Observed, s.Applied, node, applied)
	}
	return nil
}
