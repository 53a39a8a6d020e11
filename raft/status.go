package raft

import (
	"flotilla/raft/progress"
	"flotilla/raft/wire"
)

// Status is a copy of the state of a Core, which is one replica's Raft logic. It is meant for
// dashboards, tests and decisions that are not urgent.
//
// Self is the replica's own node, and "here" means on that node. A core has no clock, so times are
// counted in ticks.
type Status struct {
	Group wire.GroupID
	Self  wire.NodeID
	Role  Role
	// Term is the current term, and Vote is the node that this replica has voted for in it. They
	// may not be on disk yet.
	Term wire.Term
	Vote wire.NodeID
	// Leader is NoNode when unknown.
	Leader wire.NodeID
	// Commit is the highest index that is known to be committed. Handed is the highest index that
	// the core has given to its caller to apply (Ready.Committed). Applied is the highest index
	// that the caller has reported as applied (Core.Applied).
	Commit  wire.Index
	Handed  wire.Index
	Applied wire.Index
	// Last is the last index of the log. Durable is the highest index whose entry is on disk here.
	Last    wire.Index
	Durable wire.Index
	// LastTerm is the term of the entry at Last.
	LastTerm wire.Term
	// Membership is the membership that is in effect here.
	Membership wire.Membership
	// Transferee is the node to which the leadership is being transferred, or NoNode.
	Transferee wire.NodeID
	// Asleep is set while the replica sleeps because its group is idle. Its timers then
	// stand still.
	Asleep bool
	// WaitingReads is the number of linearizable reads that have not been answered yet.
	WaitingReads int
	// Followers describes every other member, sorted by node id. It is nil unless Role is Leader.
	Followers []FollowerStatus
	// Err is the error that has stopped the core, or nil (see Core.Err).
	Err error
}

// FollowerStatus describes another member of the group, as the leader sees it.
type FollowerStatus struct {
	Node    wire.NodeID
	Learner bool
	State   progress.State
	// Match is the highest index up to which the member's log is known to be on disk and equal to
	// the leader's. Next is the index of the next entry to send.
	Match wire.Index
	Next  wire.Index
	// Snapshot is the index of the snapshot that is being sent to the member, or 0.
	Snapshot wire.Index
	// InflightMessages and InflightBytes count the messages with entries that were sent to the
	// member and are not acknowledged yet.
	InflightMessages int
	InflightBytes    int
	// QuietTicks is the number of ticks since the leader last heard from the member.
	QuietTicks int
	// Life counts how often the node was removed from the group in this term. It lets the leader
	// ignore replies from an earlier replica on that node.
	Life uint64
	// Unfit says that the member declined to become leader in its latest reply (see SetUnfit).
	Unfit bool
}

// Status returns a copy of the core's state. On a leader it allocates.
func (c *Core) Status() Status {
	s := Status{
		Group:        c.group,
		Self:         c.self,
		Role:         c.role,
		Term:         c.term,
		Vote:         c.vote,
		Leader:       c.leader,
		Commit:       c.commit,
		Handed:       c.apply.handedOut,
		Applied:      c.apply.applied,
		Last:         c.log.last(),
		Durable:      c.log.durable,
		LastTerm:     c.log.lastTerm(),
		Membership:   c.membership,
		Transferee:   c.lead.transfer.to,
		Asleep:       c.asleep,
		WaitingReads: c.reads.waitingCount(),
		Err:          c.err,
	}
	for i := range c.lead.followers {
		f := &c.lead.followers[i]
		s.Followers = append(s.Followers, FollowerStatus{
			Node:             f.Node(),
			Learner:          f.Kind() != voter,
			State:            f.State(),
			Match:            f.Match(),
			Next:             f.Next(),
			Snapshot:         f.Sending(),
			InflightMessages: f.Window().Messages(),
			InflightBytes:    f.Window().Bytes(),
			QuietTicks:       f.Quiet(),
			Life:             f.Life(),
			Unfit:            f.Unfit,
		})
	}
	return s
}
