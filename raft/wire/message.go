package wire

import "strconv"

// MessageType is the kind of a Message between replicas of one group.
type MessageType uint8

// Message types. Which fields a type uses is stated beside it; unused ones are zero.
const (
	// MsgPreVote asks whether a vote would be given (thesis section 9.6). Term is the term the
	// sender would campaign in; Index and LogTerm are its last entry's.
	MsgPreVote MessageType = 1
	// MsgPreVoteReply answers a MsgPreVote. Term is the requested term if granted, and the sender's
	// own term if Refused.
	MsgPreVoteReply MessageType = 2
	// MsgVote asks for a vote in Term; Index and LogTerm name the candidate's last entry. Context
	// is 1 in a leadership transfer: the receiver may then vote although it has recently heard from
	// a leader.
	MsgVote MessageType = 3
	// MsgVoteReply answers a MsgVote; held back until the vote is on disk.
	MsgVoteReply MessageType = 4
	// MsgAppend carries Entries that follow (Index, LogTerm), and Commit. See also IsCommitNotice
	// and SnapshotUrgent.
	MsgAppend MessageType = 5
	// MsgAppendReply acknowledges that the sender's durable log matches the leader's up to Index;
	// see also AcceptsCommitNotices. If Refused, Index is the refused previous index, and Hint and
	// HintTerm say where to look next.
	MsgAppendReply MessageType = 6
	// MsgHeartbeat asserts leadership; Commit is bounded by what the receiver is known to hold;
	// Context is the number of the latest read round, 0 for none. See also SnapshotUrgent.
	MsgHeartbeat MessageType = 7
	// MsgHeartbeatReply answers with the same Context. Hint is 1 if it answers no heartbeat and is
	// meant to wake the leader. See also DeclinesLeadership.
	MsgHeartbeatReply MessageType = 8
	// MsgReadIndex asks the leader for a read index on behalf of From; Context is From's own
	// number. See also SenderCounts.
	MsgReadIndex MessageType = 9
	// MsgReadIndexReply answers with Index and the same Context, unless it is Refused.
	MsgReadIndexReply MessageType = 10
	// MsgTimeoutNow orders the receiver to campaign immediately (thesis section 3.10).
	MsgTimeoutNow MessageType = 11
	// MsgGroupRefused says that the sender does not serve Group: Context is the RefuseCode. It
	// never reaches a core.
	MsgGroupRefused MessageType = 12
	// MsgSnapshot says that the leader is sending a snapshot whose last entry is (Index, LogTerm).
	// The data travels on a stream of its own. See also Relayed.
	MsgSnapshot MessageType = 13
	// MsgSleep says that the leader falls asleep: it has nothing beyond Commit, and knows that the
	// receiver has it. Context names the sender's process (Beacon.Boot), and Hint counts its
	// wake-ups so far (Beacon.Alarms). See also ReceiverDeclined.
	MsgSleep MessageType = 14

	maxMessageType = MsgSleep
)

// Valid reports whether t is a known type.
func (t MessageType) Valid() bool { return t >= MsgPreVote && t <= maxMessageType }

// Message is what one replica says to another of the same group. A value; Entries are immutable.
// The meaning of Reject depends on Type, so use the methods that name it, such as Refused.
type Message struct {
	Type     MessageType
	Reject   bool
	Group    GroupID
	From     NodeID
	To       NodeID
	Term     Term
	LogTerm  Term
	Index    Index
	Commit   Index
	Hint     Index
	HintTerm Term
	Context  uint64
	Entries  []Entry
}

// RefuseCode is the reason of a MsgGroupRefused.
type RefuseCode uint8

// The reasons for refusing one group's message.
const (
	// RefuseUnknownGroup says that no replica of the group lives here.
	RefuseUnknownGroup RefuseCode = 1
	// RefuseQuarantined says that the group's replica here is quarantined.
	RefuseQuarantined RefuseCode = 2
	// RefuseRemoved says that the sender is no longer a member of the group.
	RefuseRemoved RefuseCode = 3
)

// String returns the reason in words.
func (c RefuseCode) String() string {
	switch c {
	case RefuseUnknownGroup:
		return "unknown group"
	case RefuseQuarantined:
		return "quarantined"
	case RefuseRemoved:
		return "removed"
	}
	return "reason " + strconv.FormatUint(uint64(c), 10)
}

// Lane is one of the priorities between two nodes.
type Lane uint8

// The lanes of raft traffic. Forward and snapshot streams have their own calls.
const (
	// LaneControl carries votes, heartbeats, acknowledgements, read indexes and refusals.
	LaneControl Lane = 1
	// LaneAppend carries log appends.
	LaneAppend Lane = 2
)

// Lane returns the lane for t. Appends have their own, so votes and heartbeats never wait behind
// bulk data.
func (t MessageType) Lane() Lane {
	if t == MsgAppend {
		return LaneAppend
	}
	return LaneControl
}

// PeerEvent is what a transport reports about a peer.
type PeerEvent uint8

// The events of a peer.
const (
	// PeerUp says that a connection to the peer is established.
	PeerUp PeerEvent = 1
	// PeerDown says that the last connection to the peer is gone.
	PeerDown PeerEvent = 2
	// PeerGoodbye says that the peer is closing down on purpose: its leaderships are vacant now.
	PeerGoodbye PeerEvent = 3
	// PeerDied says that the peer's process seems to have died: its port is closed, or another
	// process has taken its place. It can be wrong. PeerDown follows.
	PeerDied PeerEvent = 4
)
