package check

import (
	"fmt"

	"flotilla/raft/wire"
)

// Durability checks that votes, and the entries that are acknowledged or offered, are on the
// sender's disk before the message leaves.
type Durability struct {
	nodes [][]onDisk
}

// onDisk is what a node's disk holds of one group: the term and the vote, and the last index of
// the log.
type onDisk struct {
	hard wire.HardState
	last wire.Index
}

// hasVote reports whether the disk has the vote for candidate in term, or is past that term.
func (d *onDisk) hasVote(term wire.Term, candidate wire.NodeID) bool {
	return d.hard.Term > term || (d.hard.Term == term && d.hard.Vote == candidate)
}

// of returns the record of group g at node. The table, indexed by node and then by group, grows
// as needed.
func (c *Durability) of(node wire.NodeID, g wire.GroupID) *onDisk {
	return at(at(&c.nodes, node), g)
}

// Synced records what is durable of group g on node's disk.
func (c *Durability) Synced(node wire.NodeID, g wire.GroupID, hard wire.HardState, last wire.Index) {
	*c.of(node, g) = onDisk{hard, last}
}

// Sent checks an outgoing message.
func (c *Durability) Sent(m *wire.Message) error {
	switch m.Type {
	case wire.MsgAppendReply:
		if d := c.of(m.From, m.Group); !m.Reject && m.Index > d.last {
			return fmt.Errorf("node %d acknowledges group %d up to %d and has %d on disk",
				m.From, m.Group, m.Index, d.last)
		}
	case wire.MsgAppend, wire.MsgReadIndexReply:
		if d := c.of(m.From, m.Group); m.Offer() > d.last {
			return fmt.Errorf("node %d offers group %d up to %d and has %d on disk",
				m.From, m.Group, m.Offer(), d.last)
		}
	case wire.MsgVoteReply:
		d := c.of(m.From, m.Group)
		if !m.Reject && !d.hasVote(m.Term, m.To) {
			return fmt.Errorf("node %d votes for %d in term %d of group %d, its disk says %d in term %d",
				m.From, m.To, m.Term, m.Group, d.hard.Vote, d.hard.Term)
		}
	case wire.MsgVote:
		d := c.of(m.From, m.Group)
		if !d.hasVote(m.Term, m.From) {
			return fmt.Errorf("node %d asks for votes in term %d of group %d, its disk says %d in term %d",
				m.From, m.Term, m.Group, d.hard.Vote, d.hard.Term)
		}
	}
	return nil
}
