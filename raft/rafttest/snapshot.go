package rafttest

import (
	"fmt"
	"slices"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// This file has the steps by which a test drives snapshots in a simulated Cluster. Each step is a
// separate call, so that the test can put a crash or a lost message between any two:
//
//	at the leader    TakeSnapshot, Compact, SendSnapshot
//	at the follower  Receive, BeginInstall, and then Installed or AbandonInstall
//
// A simulated machine is just the list of the data entries that it has applied, and sumOf is its
// checksum. c.callCore runs a function that calls a node's core, and then handles the core's
// output. It does nothing if the node is down. c.emit passes an event to the checkers of Raft's
// invariants. A host, in these comments, is the code that runs a core on a real node.

// Snapshot is a state of a node's machine, with its index, term and membership. In the simulation,
// storing a snapshot takes no time, and it is durable immediately.
type Snapshot struct {
	wire.Snapshot
	machine []wire.Entry
	// senderTerm is the term of the leader that sent the snapshot, or 0 if this node made it.
	senderTerm wire.Term
}

// Transfer is a snapshot in transit, with the MsgSnapshot that announces it.
type Transfer struct {
	Message wire.Message
	Data    *Snapshot
}

// keptSnapshots is how many snapshots a node keeps. As on a real host, one may be in transit while
// the next is made.
const keptSnapshots = 2

// store adds a durable snapshot to n, and drops the oldest if there are too many.
func (n *node) store(s *Snapshot) {
	n.snaps = append(n.snaps, s)
	if len(n.snaps) > keptSnapshots {
		n.snaps = slices.Delete(n.snaps, 0, 1)
	}
}

// newest returns the last snapshot that node n has stored, nil for none.
func (n *node) newest() *Snapshot {
	if len(n.snaps) == 0 {
		return nil
	}
	return n.snaps[len(n.snaps)-1]
}

// continuesFrom reports whether the log on disk can be applied on top of s. That is so if the log
// knows the term at s.Index, and that term is the snapshot's.
func (d *Disk) continuesFrom(s *Snapshot) bool {
	term, err := d.Term(s.Index)
	return err == nil && term == s.Term
}

// restorable returns the newest snapshot from which n can restart, or nil. It first discards the
// snapshots that do not fit the log on disk.
func (n *node) restorable() *Snapshot {
	n.snaps = slices.DeleteFunc(n.snaps, func(s *Snapshot) bool { return !n.disk.continuesFrom(s) })
	return n.newest()
}

// TakeSnapshot makes a node store a snapshot of its machine.
func (c *Cluster) TakeSnapshot(id wire.NodeID) (s wire.Snapshot, err error) {
	n := c.nodes[id]
	c.callCore(n, func() {
		s, err = n.core.SnapshotAt(c.model.Replica(id).Applied)
		if err != nil || (len(n.snaps) > 0 && n.newest().Index >= s.Index) {
			return
		}
		n.store(&Snapshot{Snapshot: s, machine: slices.Clip(n.machine)})
		c.emit(&Event{Kind: EventSnapshot, Node: id, Snapshot: s, Sum: sumOf(n.machine)})
	})
	return s, err
}

// Stored returns the index of the newest snapshot of node id, 0 for none.
func (c *Cluster) Stored(id wire.NodeID) wire.Index {
	if s := c.nodes[id].newest(); s != nil {
		return s.Index
	}
	return 0
}

// Compact asks a node to discard its log up to the index to, but not beyond its newest snapshot. If
// followers still need entries, a leader holds back up to keep of them. It returns the last index
// discarded.
func (c *Cluster) Compact(id wire.NodeID, to, keep wire.Index) (i wire.Index) {
	n := c.nodes[id]
	to = min(to, c.Stored(id))
	// The second argument is the index up to which entries are discarded even if followers need
	// them. For example, it is 90 if to is 100 and keep is 10.
	c.callCore(n, func() { i = n.core.Compact(to, to-min(to, keep)) })
	return i
}

// SendSnapshot has node id send its newest snapshot to the node to.
func (c *Cluster) SendSnapshot(id, to wire.NodeID) (t Transfer, err error) {
	n := c.nodes[id]
	if n.newest() == nil {
		return t, fmt.Errorf("%s has no snapshot", id)
	}
	c.callCore(n, func() {
		t.Data = n.newest()
		t.Message, err = n.core.SendSnapshot(to, t.Data.Snapshot)
		if err == nil {
			c.emit(&Event{Kind: EventSend, Node: id, Message: t.Message})
		}
	})
	return t, err
}

// Receive hands the message of a transfer to its receiver, and reports whether the receiver wants
// the snapshot's data.
func (c *Cluster) Receive(t Transfer) (wanted bool, err error) {
	step := (*raft.Core).Step
	if t.Message.Relayed() {
		step = (*raft.Core).AnnounceCommitted
	}
	if err := c.deliverBy(step, t.Message); err != nil {
		return false, err
	}
	n := c.nodes[t.Message.To]
	c.callCore(n, func() { wanted = n.core.WantsSnapshot(t.Message.Index) })
	return wanted, nil
}

// BeginInstall starts the install on the transfer's receiver. It first applies the entries that the
// receiver's core has already handed out.
func (c *Cluster) BeginInstall(t Transfer) (err error) {
	n := c.nodes[t.Message.To]
	if n.core == nil {
		return fmt.Errorf("%s is down", n.id)
	}
	if c.isGivenUp(t.Message.From) {
		return fmt.Errorf("%s was given up", t.Message.From)
	}

	for len(n.toApply) > 0 && c.err == nil {
		c.Apply(n.id, len(n.toApply))
	}
	c.callCore(n, func() {
		err = n.core.BeginInstall(t.Data.Snapshot)
		if err != nil {
			return
		}
		n.installing = &Snapshot{
			Snapshot:   t.Data.Snapshot,
			machine:    t.Data.machine,
			senderTerm: t.Message.Term,
		}
		c.emit(&Event{Kind: EventInstall, Node: n.id, Snapshot: t.Data.Snapshot})
	})
	return err
}

// Installed completes a node's install: it loads the snapshot into the machine and tells the core.
func (c *Cluster) Installed(id wire.NodeID) {
	n := c.nodes[id]
	if n.installing == nil {
		return
	}
	c.callCore(n, func() {
		s := n.installing
		n.store(s)
		n.installing, n.machine = nil, slices.Clip(s.machine)
		n.core.Installed()
		c.emit(&Event{Kind: EventInstalled, Node: id, Snapshot: s.Snapshot, Sum: sumOf(n.machine)})
	})
}

// AbandonInstall ends a node's install and leaves its machine unchanged.
func (c *Cluster) AbandonInstall(id wire.NodeID) {
	n := c.nodes[id]
	if n.installing == nil {
		return
	}
	c.callCore(n, func() {
		s := n.installing
		n.installing = nil
		n.core.AbandonInstall()
		c.emit(&Event{Kind: EventAbandoned, Node: id, Snapshot: s.Snapshot})
	})
}

// FinishInstall repairs a node that has stopped in the middle of an install: its machine has loaded
// the snapshot, but its log on disk was not reset to begin after it. FinishInstall resets the log,
// as a host does at start, and reports whether that was needed. If a test does not call it, Restart
// discards that snapshot.
func (c *Cluster) FinishInstall(id wire.NodeID) bool {
	n := c.nodes[id]
	s := n.newest()
	hard, _ := n.disk.Restore()
	// The log must be reset only if the newest snapshot came from a leader, does not fit the log,
	// and lies beyond the stored commit index.
	if s == nil || s.senderTerm == 0 || n.disk.continuesFrom(s) || s.Index <= hard.Commit {
		return false
	}
	u := raft.MoveTo(Group, hard, s.Snapshot, s.senderTerm)
	n.disk.apply(u)
	c.emit(&Event{Kind: EventDurable, Node: id, Update: u})
	return true
}
