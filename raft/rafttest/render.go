package rafttest

import (
	"fmt"
	"slices"
	"strings"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// String renders the event as one line of a trace, without its time.
//
// The line begins with the id of the node at which the event happened, unless it is about a
// message. The functions of this file share this notation:
//   - 7@2 is the log entry with index 7 and term 2.
//   - 1->3 is a message from node 1 to node 3.
//   - #5 is the write with token 5. A token is the number that a core gives to a write. It appears
//     both when the core asks for the write, and when the write is on disk.
//   - "since 7" after a membership says that the entry with index 7 has created that membership.
func (e *Event) String() string {
	switch e.Kind {
	case EventStart:
		return fmt.Sprintf("%d starts: term %d vote %s commit %d applied %d, %s",
			e.Node, e.HardState.Term, FormatNode(e.HardState.Vote), e.HardState.Commit, e.Index,
			FormatMembership(&e.Membership))
	case EventCrash:
		return fmt.Sprintf("%d crashes, %s lost", e.Node, Plural(e.Count, "write"))
	case EventState:
		return fmt.Sprintf("%d is %s, term %d leader %s commit %d",
			e.Node, e.Role, e.Term, FormatNode(e.Leader), e.Index)
	case EventWrite:
		return fmt.Sprintf("%d writes #%d: %s", e.Node, e.Token, FormatUpdate(&e.Update))
	case EventDurable:
		return fmt.Sprintf("%d has #%d on disk", e.Node, e.Token)
	case EventSend:
		return "send " + FormatMessage(&e.Message)
	case EventDeliver:
		return "recv " + FormatMessage(&e.Message)
	case EventDrop:
		return "drop " + FormatMessage(&e.Message)
	case EventDuplicate:
		return "dup  " + FormatMessage(&e.Message)
	case EventApply:
		return fmt.Sprintf("%d applies %s", e.Node, FormatEntry(&e.Entry))
	case EventMembership:
		return fmt.Sprintf("%d now has %s%s", e.Node, FormatMembership(&e.Membership), formatError(e.Err))
	case EventNeed:
		return fmt.Sprintf("%d needs a snapshot of %d or later for %d", e.Node, e.Index, e.Peer)
	case EventSnapshot:
		return fmt.Sprintf("%d stores snapshot %s", e.Node, FormatSnapshot(&e.Snapshot))
	case EventInstall:
		return fmt.Sprintf("%d begins to install snapshot %s", e.Node, FormatSnapshot(&e.Snapshot))
	case EventInstalled:
		return fmt.Sprintf("%d has installed snapshot %s", e.Node, FormatSnapshot(&e.Snapshot))
	case EventAbandoned:
		return fmt.Sprintf("%d abandons snapshot %s", e.Node, FormatSnapshot(&e.Snapshot))
	case EventAsleep:
		return fmt.Sprintf("%d falls asleep", e.Node)
	case EventAwake:
		return fmt.Sprintf("%d wakes up", e.Node)
	case eventWipe:
		return fmt.Sprintf("%d loses its disk", e.Node)
	case eventRebuild:
		return fmt.Sprintf("%d is rebuilt, a member since %d", e.Node, e.Index)
	case eventGiveUp:
		return fmt.Sprintf("%d is given up", e.Node)
	case eventRescue:
		return fmt.Sprintf("%d begins a rescue in term %d", e.Node, e.Term)
	case eventDiscard:
		return fmt.Sprintf("%d has won without the %s after %d", e.Node, Plural(e.Count, "commit"), e.Index)
	case EventRead:
		return fmt.Sprintf("%d is asked for read %d", e.Node, e.Context)
	case EventReadDone:
		if e.Err != nil {
			return fmt.Sprintf("%d refuses read %d%s", e.Node, e.Context, formatError(e.Err))
		}
		return fmt.Sprintf("%d answers read %d: index %d", e.Node, e.Context, e.Index)
	}
	return fmt.Sprintf("event-%d", e.Kind)
}

var messageNames = [...]string{
	wire.MsgPreVote:        "pre-vote",
	wire.MsgPreVoteReply:   "pre-vote-reply",
	wire.MsgVote:           "vote",
	wire.MsgVoteReply:      "vote-reply",
	wire.MsgAppend:         "append",
	wire.MsgAppendReply:    "append-reply",
	wire.MsgHeartbeat:      "heartbeat",
	wire.MsgHeartbeatReply: "heartbeat-reply",
	wire.MsgReadIndex:      "read-index",
	wire.MsgReadIndexReply: "read-index-reply",
	wire.MsgTimeoutNow:     "timeout-now",
	wire.MsgGroupRefused:   "group-refused",
	wire.MsgSnapshot:       "snapshot",
	wire.MsgSleep:          "sleep",
}

func messageName(t wire.MessageType) string {
	if t.Valid() {
		return messageNames[t]
	}
	return fmt.Sprintf("message-%d", uint8(t))
}

// MessageNamed returns the message type that has the given name in traces, or 0 if the name is
// unknown.
func MessageNamed(name string) wire.MessageType {
	return wire.MessageType(max(slices.Index(messageNames[:], name), 0))
}

// FormatMessage renders the fields that the message's type uses. It shows Reject and Context
// whenever they are set, even if the type does not use them.
func FormatMessage(m *wire.Message) string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s->%s %s term %d", m.From, m.To, messageName(m.Type), m.Term)
	// In a MsgReadIndex, the flag Reject has another meaning: the sender may be counted towards the
	// quorum that confirms the read.
	if m.Type == wire.MsgReadIndex && m.SenderCounts() {
		b.WriteString(" counts")
	} else if m.Reject {
		b.WriteString(" reject")
	}

	switch m.Type {
	case wire.MsgPreVote, wire.MsgVote, wire.MsgSnapshot:
		fmt.Fprintf(&b, " last %d@%d", m.Index, m.LogTerm)
	case wire.MsgAppend:
		fmt.Fprintf(&b, " after %d@%d commit %d [%s]", m.Index, m.LogTerm, m.Commit, FormatEntries(m.Entries))
	case wire.MsgAppendReply:
		fmt.Fprintf(&b, " index %d", m.Index)
		if m.Reject {
			fmt.Fprintf(&b, " hint %d@%d", m.Hint, m.HintTerm)
		}
	case wire.MsgHeartbeat, wire.MsgSleep:
		fmt.Fprintf(&b, " commit %d", m.Commit)
	case wire.MsgReadIndexReply:
		fmt.Fprintf(&b, " index %d", m.Index)
		if m.Offer() != 0 {
			fmt.Fprintf(&b, " commit %d", m.Commit)
		}
	}

	if offer := offerIn(m); offer != 0 {
		fmt.Fprintf(&b, " offer %d", offer)
	}
	if m.Context != 0 {
		fmt.Fprintf(&b, " context %d", m.Context)
	}
	return b.String()
}

// FormatEntries renders a list of entries. Of more than five, it shows the first three, the number
// of the others, and the index and term of the last.
func FormatEntries(entries []wire.Entry) string {
	var b strings.Builder
	for i := range entries {
		if i > 0 {
			b.WriteString(", ")
		}
		if i == 3 && len(entries) > 5 {
			fmt.Fprintf(&b, "... %d more up to %d@%d",
				len(entries)-i, entries[len(entries)-1].Index, entries[len(entries)-1].Term)
			break
		}
		b.WriteString(FormatEntry(&entries[i]))
	}
	return b.String()
}

// FormatEntry renders an entry as index@term and what it carries.
func FormatEntry(e *wire.Entry) string {
	switch e.Kind {
	case wire.EntryEmpty:
		return fmt.Sprintf("%d@%d empty", e.Index, e.Term)
	case wire.EntryChange:
		return fmt.Sprintf("%d@%d %s", e.Index, e.Term, formatChange(e.Data))
	}
	if len(e.Data) > 40 {
		return fmt.Sprintf("%d@%d %d bytes", e.Index, e.Term, len(e.Data))
	}
	return fmt.Sprintf("%d@%d %s", e.Index, e.Term, e.Data)
}

var changeNames = [...]string{
	wire.ChangeAddLearner: "add-learner",
	wire.ChangePromote:    "promote",
	wire.ChangeRemove:     "remove",
	wire.ChangeDemote:     "demote",
}

// ChangeNamed returns the kind of membership change that has the given name in traces, or 0 if the
// name is unknown.
func ChangeNamed(name string) wire.ChangeKind {
	return wire.ChangeKind(max(slices.Index(changeNames[:], name), 0))
}

func formatChange(data []byte) string {
	r := wire.NewReader(data)
	set := wire.ReadChangeSet(r)
	if r.Done() != nil {
		return fmt.Sprintf("change %x", data)
	}

	parts := make([]string, len(set.Changes))
	for i, ch := range set.Changes {
		parts[i] = fmt.Sprintf("%s %s", changeNames[ch.Kind], ch.Node)
	}

	// A set without changes ends a joint membership. A set with SetBase applies only if the current
	// membership was made by the entry at index Base.
	s := strings.Join(parts, " + ")
	if len(parts) == 0 {
		s = "leave joint"
	}
	if set.SetBase {
		s += fmt.Sprintf(" if since %d", set.Base)
	}
	return s
}

// FormatUpdate renders a write to the log. "move to 7@2" says that the log is emptied, and
// continues after that entry.
func FormatUpdate(u *wire.LogUpdate) string {
	var parts []string
	if u.SetHardState {
		h := u.HardState
		parts = append(parts, fmt.Sprintf("term %d vote %s commit %d", h.Term, FormatNode(h.Vote), h.Commit))
	}
	if u.ResetTo != 0 {
		parts = append(parts, fmt.Sprintf("move to %d@%d", u.ResetTo, u.ResetTerm))
	}
	if len(u.Entries) > 0 {
		parts = append(parts, "["+FormatEntries(u.Entries)+"]")
	}
	if u.SetMembership {
		parts = append(parts, FormatMembership(&u.Membership))
	}

	if u.CompactTo != 0 {
		parts = append(parts, fmt.Sprintf("compact to %d", u.CompactTo))
	}
	return strings.Join(parts, ", ")
}

// FormatSnapshot renders the last entry that a snapshot covers, and the membership at that entry.
func FormatSnapshot(s *wire.Snapshot) string {
	return fmt.Sprintf("%d@%d, %s", s.Index, s.Term, FormatMembership(&s.Membership))
}

// FormatMembership renders the voters, the learners, and the index of the entry that has made the
// membership. During a joint change it also renders the outgoing voters.
func FormatMembership(m *wire.Membership) string {
	s := fmt.Sprintf("voters %v", m.Voters)
	if m.Joint() {
		s += fmt.Sprintf(" outgoing %v", m.Outgoing)
	}
	if len(m.Demoted) > 0 {
		s += fmt.Sprintf(" demoted %v", m.Demoted)
	}
	if len(m.Learners) > 0 {
		s += fmt.Sprintf(" learners %v", m.Learners)
	}
	if m.Index != 0 {
		s += fmt.Sprintf(" since %d", m.Index)
	}
	return s
}

func formatError(err error) string {
	if err == nil {
		return ""
	}
	return ": " + err.Error()
}

// FormatNode renders a node's id, and NoNode as "none".
func FormatNode(n wire.NodeID) string {
	if n == wire.NoNode {
		return "none"
	}
	return n.String()
}

// Plural renders a count with its noun.
func Plural(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}

// FormatProgress renders what a leader knows of its followers, a line for each.
func FormatProgress(st *raft.Status) string {
	var b strings.Builder
	for _, f := range st.Followers {
		kind := "voter"
		if f.Learner {
			kind = "learner"
		}
		fmt.Fprintf(&b, "  %s %s %s match %d next %d inflight %d (%d bytes) quiet %d",
			kind, f.Node, f.State, f.Match, f.Next, f.InflightMessages, f.InflightBytes, f.QuietTicks)
		if f.Snapshot != 0 {
			fmt.Fprintf(&b, " sending %d", f.Snapshot)
		}
		b.WriteByte('\n')
	}
	return b.String()
}
