package wire

// A Message has only one boolean field, Reject, and each type of message uses it for a purpose of
// its own. Some types have no use for the number HintTerm or Commit, and give it another meaning.
// The methods in this file give a name to each of these meanings. Except for IsAck they do not
// check the type, so call each only for the types that its comment names.

// Refused reports whether a MsgPreVoteReply, MsgVoteReply, MsgAppendReply or MsgReadIndexReply
// refuses the request.
func (m *Message) Refused() bool { return m.Reject }

// SetRefused sets what Refused reports.
func (m *Message) SetRefused(refused bool) { m.Reject = refused }

// IsAck reports whether m is a MsgAppendReply that acknowledges entries.
func (m *Message) IsAck() bool { return m.Type == MsgAppendReply && !m.Reject }

// IsCommitNotice reports whether a MsgAppend is a commit notice. Such a message only announces a
// new commit index, and needs no acknowledgement.
func (m *Message) IsCommitNotice() bool { return m.Reject && len(m.Entries) == 0 }

// SetCommitNotice sets what IsCommitNotice reports for a MsgAppend without entries.
func (m *Message) SetCommitNotice(notice bool) { m.Reject = notice }

// DeclinesLeadership reports whether the sender of a MsgHeartbeatReply does not want to become
// the leader.
func (m *Message) DeclinesLeadership() bool { return m.Reject }

// SetDeclinesLeadership sets what DeclinesLeadership reports.
func (m *Message) SetDeclinesLeadership(declines bool) { m.Reject = declines }

// ReceiverDeclined reports whether the sender of a MsgSleep believes that the receiver declines the
// leadership.
func (m *Message) ReceiverDeclined() bool { return m.Reject }

// SetReceiverDeclined sets what ReceiverDeclined reports.
func (m *Message) SetReceiverDeclined(declined bool) { m.Reject = declined }

// SenderCounts reports whether the sender of a MsgReadIndex may be counted towards the quorum that
// confirms the leader for that read. A replica that is being rebuilt may not be counted.
func (m *Message) SenderCounts() bool { return m.Reject }

// SetSenderCounts sets what SenderCounts reports.
func (m *Message) SetSenderCounts(counts bool) { m.Reject = counts }

// Relayed reports whether the sender of a MsgSnapshot only passes on committed state, and does not
// claim to be the leader (see raft.Core.AnnounceCommitted).
func (m *Message) Relayed() bool { return m.Reject }

// SetRelayed makes Relayed report true.
func (m *Message) SetRelayed() { m.Reject = true }

// AcceptsCommitNotices reports whether the sender of an acknowledgement understands commit notices.
func (m *Message) AcceptsCommitNotices() bool { return m.HintTerm == 1 }

// SetAcceptsCommitNotices makes AcceptsCommitNotices report true.
func (m *Message) SetAcceptsCommitNotices() { m.HintTerm = 1 }

// SnapshotUrgent reports whether a MsgHeartbeat or MsgAppend says that the snapshot which is being
// sent to its receiver is urgent. An urgent transfer is not slowed down in favour of other work.
func (m *Message) SnapshotUrgent() bool { return m.HintTerm&1 != 0 }

// SetSnapshotUrgent makes SnapshotUrgent report true.
func (m *Message) SetSnapshotUrgent() { m.HintTerm |= 1 }

// Stored returns the last index that the sender of a MsgHeartbeatReply has on its disk or has
// committed. It is 0 in a reply to no read round.
func (m *Message) Stored() Index { return m.Commit }

// SetStored sets what Stored returns.
func (m *Message) SetStored(i Index) { m.Commit = i }

// Offer returns the index up to which the receiver of a MsgAppend or MsgReadIndexReply may count
// the sender's disk towards a quorum (see raft.Core.Offer), or 0. It shares HintTerm with
// SnapshotUrgent, which has the lowest bit.
func (m *Message) Offer() Index { return Index(m.HintTerm >> 1) }

// SetOffer sets what Offer returns.
func (m *Message) SetOffer(i Index) { m.HintTerm = Term(i)<<1 | m.HintTerm&1 }
