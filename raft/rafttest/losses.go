package rafttest

import (
	"fmt"
	"slices"

	"flotilla/raft"
	"flotilla/raft/rafttest/internal/losses"
	"flotilla/raft/wire"
)

// lossSteps are the steps by which a Cluster loses a disk or a majority, and recovers. They keep
// the rules that a real host keeps (internal/host/steward/DESIGN.md#automatic-membership and
// internal/host/recovery/DESIGN.md#recovering-group-0), because Raft is safe only then.
type lossSteps struct{ *Cluster }

func init() {
	losses.Of = func(cluster any) losses.Steps { return lossSteps{cluster.(*Cluster)} }
}

func (c *Cluster) isGivenUp(id wire.NodeID) bool {
	r := c.model.Replicas[id]
	return r != nil && r.givenUp
}

// hasGivenUpAny reports whether the group has lost a node for ever. A rescue may then discard the
// change that has added a node, so the cluster neither wipes nor rebuilds any more.
func (c *Cluster) hasGivenUpAny() bool { return slices.ContainsFunc(c.model.Nodes, c.isGivenUp) }

// noteAdded records the nodes that are members after a change, and were none before it.
func (c *Cluster) noteAdded(before, after *wire.Membership) {
	for _, id := range after.Members() {
		if !before.Contains(id) {
			c.addedAt[id] = max(c.addedAt[id], after.Index)
		}
	}
}

// Wipe implements losses.Steps.
func (c lossSteps) Wipe(id wire.NodeID) error {
	if c.model.Replica(id).wiped || c.hasGivenUpAny() {
		return fmt.Errorf("%s has no disk, or a node was given up", id)
	}
	n := c.nodes[id]
	for _, r := range c.model.Replicas {
		n.endAtWipe = max(n.endAtWipe, r.View.Last())
	}
	c.Crash(id)
	n.disk, n.snaps = NewDisk(c.initial), nil
	c.emit(&Event{Kind: eventWipe, Node: id})
	return nil
}

// Rebuild implements losses.Steps. A host adds a node only after its former replica has ended, so
// the change that has added it must lie beyond all entries that existed then.
func (c lossSteps) Rebuild(id wire.NodeID) error {
	if !c.model.Replica(id).wiped || c.hasGivenUpAny() {
		return fmt.Errorf("%s has its disk, or a node was given up", id)
	}
	if c.addedAt[id] <= c.nodes[id].endAtWipe {
		return fmt.Errorf("%s was not added since it has lost its disk", id)
	}
	c.emit(&Event{Kind: eventRebuild, Node: id, Index: c.addedAt[id]})
	c.Restart(id)
	return nil
}

// GiveUp implements losses.Steps.
func (c lossSteps) GiveUp(id wire.NodeID) error {
	if c.isGivenUp(id) {
		return fmt.Errorf("%s was given up already", id)
	}
	c.Crash(id)
	c.emit(&Event{Kind: eventGiveUp, Node: id})
	return nil
}

// Rescue implements losses.Steps.
func (c lossSteps) Rescue(id wire.NodeID) error {
	if !c.Up(id) || !c.hasGivenUpAny() {
		return fmt.Errorf("%s is down, or no node was given up", id)
	}
	c.Call(id, func(core *raft.Core) {
		before := core.Status().Term
		core.Rescue(c.model.survivors(), []byte("rescue"))
		if term := core.Status().Term; term != before {
			c.emit(&Event{Kind: eventRescue, Node: id, Term: term})
		}
	})
	return nil
}

// Relay implements losses.Steps.
func (c lossSteps) Relay(from, to wire.NodeID) (any, error) {
	s := c.nodes[from].newest()
	if !c.Up(from) || s == nil || from == to {
		return nil, fmt.Errorf("%s is down, or has no snapshot for %s", from, to)
	}
	m := wire.Message{
		Type:    wire.MsgSnapshot,
		Group:   Group,
		From:    from,
		To:      to,
		Term:    c.Status(from).Term,
		Index:   s.Index,
		LogTerm: s.Term,
	}
	m.SetRelayed()
	return Transfer{Message: m, Data: s}, nil
}

// discardWhatRescueLacks is called when node id has won the election of a term. If that is a
// rescue, it reports the committed entries that the winner lacks. They are lost, and the checker
// rescueKeepsKnown judges whether they may be.
func (c *Cluster) discardWhatRescueLacks(id wire.NodeID, term wire.Term) {
	m := c.model
	if _, isRescue := m.rescues[ballot{id, term}]; !isRescue {
		return
	}
	kept := wire.Index(0)
	for kept < m.MaxCommit() && m.Replica(id).View.At(kept+1) == m.Committed[kept] {
		kept++
	}
	if kept == m.MaxCommit() {
		return
	}
	// A survivor may have voted, and then committed in a later term while its vote was under way.
	// It refuses the winner, which so can commit nothing. Then nothing is lost, and the other
	// checkers keep demanding those entries. A term that is not yet on disk counts only together
	// with such a commit. A survivor's own rescue also raises its term, but if a crash erases that
	// term, the survivor follows the winner after all.
	hasMovedOn := func(n wire.NodeID) bool {
		r := m.Replica(n)
		knowsLaterCommit := r.Alive && r.Now.Term > term && r.Now.Commit > kept
		return r.Hard.Term > term || knowsLaterCommit
	}
	if m.CommittedIn[kept] > term && slices.ContainsFunc(m.survivors(), hasMovedOn) {
		return
	}
	c.emit(&Event{Kind: eventDiscard, Node: id, Index: kept, Count: int(m.MaxCommit() - kept)})
}
