package wire

import "strconv"

// MessageType is the kind of a Message between replicas of one group.
//
// The types are those of Raft, and "thesis" refers to Ongaro's dissertation on it. They all share
// the fields of Message, so a field's meaning depends on the type. A pair such as (Index, LogTerm)
// identifies a log entry by its index and its term. Some types also carry flags in fields that they
// do not need otherwise. The methods of Message that the comments below mention, such as Refused,
// read those flags.
type MessageType uint8

// The message types. The comment on each type describes its main fields.
//
// In addition, requests for votes and their refusals carry the sender's commit index as the entry
// (Commit, HintTerm). In appends and their replies, Context is the follower's incarnation in the
// group: how often the leader has removed it from the group in this term.
const (
	// MsgPreVote asks whether the receiver would vote for the sender (thesis section 9.6). Term is
	// the term in which the sender would campaign, and (Index, LogTerm) is the sender's last entry.
	MsgPreVote MessageType = 1
	// MsgPreVoteReply answers a MsgPreVote. If the pre-vote is granted, Term is the requested term.
	// If it is Refused, Term is the sender's own term.
	MsgPreVoteReply MessageType = 2
	// MsgVote asks for a vote in Term. (Index, LogTerm) is the candidate's last entry. Context is 1
	// in a leadership transfer, which allows the receiver to vote although it has recently heard
	// from a leader.
	MsgVote MessageType = 3
	// MsgVoteReply answers a MsgVote. It is sent only after the vote is on disk.
	MsgVoteReply MessageType = 4
	// MsgAppend carries the Entries that follow the entry (Index, LogTerm), and the leader's commit
	// index in Commit. See also IsCommitNotice, Offer and SnapshotUrgent.
	MsgAppend MessageType = 5
	// MsgAppendReply acknowledges that the sender's durable log matches the leader's up to Index;
	// see also AcceptsCommitNotices. If the append is Refused, Index repeats the Index of that
	// append. (Hint, HintTerm) is then the sender's last entry that may still match the
	// leader's log.
	MsgAppendReply MessageType = 6
	// MsgHeartbeat tells a follower that the sender still leads. Commit is the commit index, but at
	// most the index up to which the receiver's log is known to match. The leader confirms
	// linearizable reads with numbered rounds of heartbeats, and Context is the number of the
	// latest round, or 0 for none. See also SnapshotUrgent.
	MsgHeartbeat MessageType = 7
	// MsgHeartbeatReply answers a MsgHeartbeat, and repeats its Context. A follower also sends one
	// unasked, with Hint set to 1, to wake a sleeping leader. See also DeclinesLeadership and
	// Stored.
	MsgHeartbeatReply MessageType = 8
	// MsgReadIndex asks the leader for a read index, which is the index that the sender must have
	// applied before it answers a linearizable read. Context is a number by which the sender
	// recognizes the reply. See also SenderCounts.
	MsgReadIndex MessageType = 9
	// MsgReadIndexReply answers a MsgReadIndex, and repeats its Context. Index is the read index,
	// unless the request is Refused. That index is committed, unless the message has an Offer.
	// Commit is then the leader's commit index.
	MsgReadIndexReply MessageType = 10
	// MsgTimeoutNow orders the receiver to campaign immediately (thesis section 3.10).
	MsgTimeoutNow MessageType = 11
	// MsgGroupRefused says that the sending node does not accept messages for Group. Context is the
	// reason, a RefuseCode. The receiving node handles this message itself, and never passes it to
	// the group's raft.Core.
	MsgGroupRefused MessageType = 12
	// MsgSnapshot says that the leader is sending a snapshot whose last entry is (Index, LogTerm).
	// The data travels on a stream of its own. See also Relayed.
	MsgSnapshot MessageType = 13
	// MsgSleep says that the leader of an idle group stops sending heartbeats. Its log ends at
	// Commit, and it knows that the receiver has all of that log.
	//
	// While the group sleeps, the receiver watches the leader's node through the Beacon that each
	// node sends regularly. Context and Hint are the values to compare with those beacons. Context
	// identifies the sender's process (Beacon.Boot), and Hint is the number of wake-ups that this
	// process has sent to the receiver (Beacon.Alarms). See also ReceiverDeclined.
	MsgSleep MessageType = 14

	maxMessageType = MsgSleep
)

// Valid reports whether t is a known type.
func (t MessageType) Valid() bool { return t >= MsgPreVote && t <= maxMessageType }

// Message is a message from one replica to another of the same group. It may be copied, but the
// copies share Entries, which must not be changed. The comments of the message types describe the
// fields. The meaning of Reject depends on Type, so read it through methods such as Refused.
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
	// RefuseUnknownGroup says that the refusing node has no replica of the group.
	RefuseUnknownGroup RefuseCode = 1
	// RefuseQuarantined says that the refusing node's replica has been taken out of service.
	RefuseQuarantined RefuseCode = 2
	// RefuseRemoved says that the node whose message is refused is no longer a member of the group.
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

// Lane is one of the separate queues in which messages travel between two nodes.
type Lane uint8

// The lanes for Raft messages. Forwarded requests and snapshots use no lane, but streams of
// their own.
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
	// PeerGoodbye says that the peer is shutting down on purpose, so the groups that it led need
	// new leaders.
	PeerGoodbye PeerEvent = 3
	// PeerDied says that the peer's process seems to have died: its port is closed, or another
	// process has taken its place. The report may be mistaken. A PeerDown always follows it.
	PeerDied PeerEvent = 4
)
