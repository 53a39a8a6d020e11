package rafttest

import (
	"flotilla/raft"
	"flotilla/raft/wire"
)

// EventKind says what happened.
type EventKind uint8

// These are the kinds of events. The comment of each names the fields of Event that it fills,
// besides Node. A core is the Raft state of one replica (raft.Core).
const (
	// EventStart says that a core was created. It fills HardState and Membership. Index is the
	// applied index, and Sum is the checksum of the state machine's state.
	EventStart EventKind = iota + 1
	// EventCrash says that a core is gone, together with its writes that were not yet durable.
	// Count is the number of those writes.
	EventCrash
	// EventState says that the core's state has changed. It fills Role, Term, Leader and
	// Membership, and Index is the commit index.
	EventState
	// EventWrite says that the core has handed out Update to be written to its log. Token is the
	// number by which the core knows that write.
	EventWrite
	// EventDurable says that such a write has become durable. It fills Token and Update too.
	EventDurable
	// EventSend, EventDeliver, EventDrop and EventDuplicate say what has happened to Message. Node
	// is the sender for EventSend, and the receiver for the other three.
	EventSend
	EventDeliver
	EventDrop
	EventDuplicate
	// EventApply says that Entry was given to the state machine.
	EventApply
	// EventMembership says that an entry with a change of the membership was applied. If Err is
	// nil, Membership is the result.
	EventMembership
	// EventRead says that a read index was asked for. Context is a number that identifies the read.
	EventRead
	// EventReadDone says that the read with the same Context was answered, with Index or Err.
	EventReadDone
	// EventNeed says that the core has reported that the follower Peer needs a snapshot. It also
	// fills Term and Index.
	EventNeed
	// EventSnapshot says that Snapshot was made. Sum is the checksum of the state in it.
	EventSnapshot
	// EventInstall, EventInstalled and EventAbandoned say that the install of Snapshot has begun,
	// has finished, or was given up. EventInstalled also fills Sum.
	EventInstall
	EventInstalled
	EventAbandoned
	// EventAsleep and EventAwake say that a core has fallen asleep or woken up. Index is its commit
	// index.
	EventAsleep
	EventAwake

	// eventWipe says that the node's disk is lost.
	eventWipe
	// eventRebuild says that a wiped node has got an empty disk. Index is its raft.Config.Since.
	eventRebuild
	// eventGiveUp says that the node is lost for ever, and that the others refuse its messages.
	eventGiveUp
	// eventRescue says that the node campaigns in Term with all survivors as its quorum.
	eventRescue
	// eventDiscard says that the node has won a rescue, and that its log has the committed entries
	// only up to Index. The later ones, Count of them, are lost.
	eventDiscard
)

// Event is one thing that happened to one replica. Slices are shared with the run and must not be
// changed.
type Event struct {
	Kind       EventKind
	Node       wire.NodeID
	Role       raft.Role
	Term       wire.Term
	Leader     wire.NodeID
	Peer       wire.NodeID
	Index      wire.Index
	Token      raft.Token
	Context    uint64
	Count      int
	Sum        uint64
	Snapshot   wire.Snapshot
	HardState  wire.HardState
	Membership wire.Membership
	Update     wire.LogUpdate
	Message    wire.Message
	Entry      wire.Entry
	Err        error
}
