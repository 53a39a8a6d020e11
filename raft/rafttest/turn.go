package rafttest

import (
	"fmt"
	"slices"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// poll does all the work that n's Raft core asks for, as a real host would.
//
// A core does no I/O itself. It hands out a Ready, which lists an update to write to disk, messages
// to send, finished reads, and committed entries to apply. poll takes Readys until the core has no
// more. It reports each thing that the core does as an Event (c.emit). The cluster's model follows
// those events, and checks Raft's invariants. c.err is the first violation that was found, and ends
// the test.
//
// poll queues the update of a Ready before it sends the messages, so that the model already knows
// the entries that the messages mention.
func (c *Cluster) poll(n *node) {
	for range readyLimit {
		if c.err != nil {
			return
		}
		if !n.core.HasReady() {
			c.emitStateChanges(n)
			if n.core.Asleep() && !n.asleep {
				n.asleep = true
				c.emit(&Event{Kind: EventAsleep, Node: n.id, Index: n.reported.Commit})
			}
			return
		}
		n.core.Ready(&n.rd)
		c.queueUpdate(n, &n.rd)
		c.emitStateChanges(n)
		c.handleReady(n, &n.rd)
	}
	c.fail("core", fmt.Errorf("node %s still has something ready after %d turns", n.id, readyLimit))
}

// emitStateChanges emits an EventAwake if the core has woken up, and an EventState if its state or
// membership has changed. n.asleep, n.reported and n.membership hold what was last reported.
func (c *Cluster) emitStateChanges(n *node) {
	if n.asleep && !n.core.Asleep() {
		n.asleep = false
		c.emit(&Event{Kind: EventAwake, Node: n.id, Index: n.reported.Commit})
	}
	s := n.core.Status()
	now := State{Role: s.Role, Term: s.Term, Leader: s.Leader, Commit: s.Commit}
	if now == n.reported && s.Membership.Index == n.membership.Index {
		return
	}
	if isLeader(now) && !isLeader(n.reported) {
		c.discardWhatRescueLacks(n.id, now.Term)
	}
	n.reported, n.membership = now, cloneMembership(s.Membership)
	c.emit(&Event{
		Kind: EventState, Node: n.id, Role: s.Role, Term: s.Term, Leader: s.Leader, Index: s.Commit,
		Membership: n.membership,
	})
}

// handleReady carries out everything in a Ready except its update. It also overwrites the Ready's
// slices, so that a test fails if the core still relies on their content.
func (c *Cluster) handleReady(n *node, rd *raft.Ready) {
	for i := range rd.Messages {
		m := rd.Messages[i]
		m.Entries = slices.Clone(m.Entries)
		// No valid message has this type, so a core that sends from this buffer again is caught.
		rd.Messages[i] = wire.Message{Type: 255}
		// A core must never send a MsgSnapshot in a Ready. It asks for a snapshot with NeedSnapshot
		// instead.
		misaddressed := m.From != n.id || m.To == n.id || m.To == wire.NoNode || m.Group != Group
		if misaddressed || !m.Type.Valid() || m.Type == wire.MsgSnapshot {
			c.fail("core", fmt.Errorf("node %s sends what it must not: %s", n.id, FormatMessage(&m)))
			return
		}
		c.emit(&Event{Kind: EventSend, Node: n.id, Message: m})
	}

	for _, r := range rd.Reads {
		c.emit(&Event{
			Kind:    EventReadDone,
			Node:    n.id,
			Context: r.Context,
			Index:   r.Index,
			Err:     r.Err,
		})
	}
	clear(rd.Reads)
	for _, need := range rd.NeedSnapshot {
		c.emit(&Event{
			Kind:  EventNeed,
			Node:  n.id,
			Peer:  need.Node,
			Term:  need.Term,
			Index: need.Index,
		})
	}
	clear(rd.NeedSnapshot)
	// Remember the learners that have caught up, and queue the committed entries for Apply.
	n.promotable = append(n.promotable[:0], rd.Promotable...)
	n.toApply = append(n.toApply, rd.Committed...)
	clear(rd.Committed)
}

// queueUpdate queues the update of a Ready as a write to n's simulated disk. The Ready's Token
// identifies that write. A Token of 0 means that there is nothing to write, so the update must then
// be empty.
func (c *Cluster) queueUpdate(n *node, rd *raft.Ready) {
	u := rd.Update
	if rd.Token == 0 {
		if u.SetHardState || len(u.Entries) > 0 {
			c.fail("core", fmt.Errorf("node %s hands out a write without a token: %s", n.id, FormatUpdate(&u)))
		}
		return
	}
	if u.Group != Group {
		c.fail("core", fmt.Errorf("node %s writes for group %s", n.id, u.Group))
	}
	if err := n.disk.Write(rd.Token, u); err != nil {
		c.fail("disk", fmt.Errorf("node %s: %w", n.id, err))
	}
	c.emit(&Event{Kind: EventWrite, Node: n.id, Token: rd.Token, Update: cloneUpdate(u)})
}

// Apply applies up to limit of the committed entries that are queued at node id, and tells the
// core. It returns how many it applied. The node's state machine, n.machine, is simply the list of
// the data entries that were applied.
//
// Each call into the core goes through c.callCore, which records a panic as a violation and then
// calls poll.
func (c *Cluster) Apply(id wire.NodeID, limit int) int {
	n := c.nodes[id]
	if n == nil || n.core == nil {
		return 0
	}

	count := min(limit, len(n.toApply))
	batch := n.toApply[:count]
	n.toApply = n.toApply[count:]
	for i := range batch {
		e := batch[i]
		if e.Kind == wire.EntryChange {
			c.callCore(n, func() { c.applyChange(n, e) })
		}
		if e.Kind == wire.EntryData {
			n.machine = append(n.machine, e)
		}
		c.emit(&Event{Kind: EventApply, Node: id, Entry: e})
	}
	if count > 0 {
		c.callCore(n, func() { n.core.Applied(batch[count-1].Index) })
	}
	return count
}

func (c *Cluster) applyChange(n *node, e wire.Entry) {
	before := n.membership
	m, err := n.core.ApplyChange(e)
	c.noteAdded(&before, &m)
	c.emit(&Event{Kind: EventMembership, Node: n.id, Membership: cloneMembership(m), Err: err})
}
