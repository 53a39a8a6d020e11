package main

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	pb "go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"flotilla/raft/wire"
)

// This program runs our Raft core ("ours") and etcd's raft ("theirs", the reference) side by side,
// and compares what they do. message is a Raft message of either side, in a common form that can be
// compared. This file translates to and from that form. Fields that a message type does not use
// are zero.
//
// Most fields are those of wire.Message. The two sides differ in these ways:
//
//   - Both confirm reads with heartbeats, but number the confirmations differently. Our number is
//     called a round, and the reference's a position. The caller, which runs a core of each side,
//     records which round corresponds to which position.
//   - Our core reuses fields. Context is 1 in a vote request for a transfer of leadership, and is
//     the round in a heartbeat. Reject in a MsgReadIndex says that the sender counts towards the
//     quorum. The common form has a field for each meaning.
//   - Our election messages carry the sender's commit index, and the reference's do not. This is
//     one of the deliberate differences that departures.go lists, "commit-advice".
type message struct {
	typ          wire.MessageType
	from, to     wire.NodeID
	term         wire.Term
	index        wire.Index
	logTerm      wire.Term
	commit       wire.Index
	hint         wire.Index
	hintTerm     wire.Term
	reject       bool
	forTransfer  bool   // MsgVote: the election is for a transfer of leadership
	senderCounts bool   // MsgReadIndex: the sender counts towards the quorum
	read         uint64 // MsgReadIndex and its reply: identifies the read in the run
	round        uint64 // heartbeats and replies: our number for confirming reads
	position     uint64 // heartbeats and replies: the reference's number for confirming reads
	entries      []wire.Entry
	// commitHint and commitHintTerm are the commit index and its term in our election messages.
	commitHint     wire.Index
	commitHintTerm wire.Term
	// snap is the snapshot of a MsgSnapshot.
	snap wire.Snapshot
}

// transferContext is the Context with which the reference marks a vote request for a transfer of
// leadership.
const transferContext = "CampaignTransfer"

// same reports whether a and b are equal in the fields that both sides have. It ignores round and
// position, which the caller compares.
func (a *message) same(b *message) bool {
	if a.typ != b.typ || a.from != b.from || a.to != b.to || a.index != b.index || a.logTerm != b.logTerm ||
		a.commit != b.commit || a.hint != b.hint || a.hintTerm != b.hintTerm || a.reject != b.reject ||
		a.forTransfer != b.forTransfer || a.read != b.read {
		return false
	}
	if a.typ == wire.MsgSnapshot && !a.snap.Membership.Equal(&b.snap.Membership) {
		return false
	}
	if a.term != b.term && a.typ != wire.MsgReadIndex { // the reference's MsgReadIndex has no term
		return false
	}
	return slices.EqualFunc(a.entries, b.entries, sameEntry)
}

func sameEntry(a, b wire.Entry) bool {
	return a.Term == b.Term && a.Index == b.Index && a.Kind == b.Kind && bytes.Equal(a.Data, b.Data)
}

var typeNames = [...]string{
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
	wire.MsgSnapshot:       "snapshot",
}

// String formats the message as one line of a trace.
func (a *message) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%d->%d %s term %d", a.from, a.to, typeNames[a.typ], a.term)
	for _, f := range []struct {
		name  string
		value uint64
	}{
		{"index", uint64(a.index)},
		{"logterm", uint64(a.logTerm)},
		{"commit", uint64(a.commit)},
		{"hint", uint64(a.hint)},
		{"hintterm", uint64(a.hintTerm)},
		{"read", a.read},
		{"round", a.round},
		{"position", a.position},
	} {
		if f.value != 0 {
			fmt.Fprintf(&b, " %s %d", f.name, f.value)
		}
	}

	if a.reject {
		b.WriteString(" reject")
	}
	if a.forTransfer {
		b.WriteString(" ordered")
	}
	if len(a.entries) > 0 {
		b.WriteString(" " + entriesString(a.entries))
	}
	return b.String()
}

func entriesString(entries []wire.Entry) string {
	var b strings.Builder
	b.WriteByte('[')
	for i := range entries {
		e := &entries[i]
		if i > 0 {
			b.WriteByte(' ')
		}
		fmt.Fprintf(&b, "%d/%d", e.Index, e.Term)
		switch e.Kind {
		case wire.EntryEmpty:
			b.WriteString(":empty")
		case wire.EntryChange:
			set := wire.ReadChangeSet(wire.NewReader(e.Data))
			fmt.Fprintf(&b, ":change%v", set.Changes)
		case wire.EntryData:
			fmt.Fprintf(&b, ":%x", e.Data)
		}
	}
	b.WriteByte(']')
	return b.String()
}

// fromOurs translates a message of our core to the common form. The caller fills in the field read.
func fromOurs(m *wire.Message) message {
	common := message{
		typ:      m.Type,
		from:     m.From,
		to:       m.To,
		term:     m.Term,
		index:    m.Index,
		logTerm:  m.LogTerm,
		commit:   m.Commit,
		hint:     m.Hint,
		hintTerm: m.HintTerm,
		reject:   m.Reject,
		entries:  m.Entries,
	}
	switch m.Type {
	case wire.MsgVote, wire.MsgPreVote, wire.MsgVoteReply, wire.MsgPreVoteReply:
		// Our election messages carry the sender's commit index and its term, which the reference's
		// do not. Move them to fields that are not compared.
		common.forTransfer = m.Type == wire.MsgVote && m.Context == 1
		common.commitHint, common.commitHintTerm = m.Commit, m.HintTerm
		common.commit, common.hintTerm = 0, 0
	case wire.MsgHeartbeat, wire.MsgHeartbeatReply:
		common.round = m.Context
		common.index = 0 // our reply has the commit index here, the reference's has none
		if m.Type == wire.MsgHeartbeatReply {
			common.commit = 0 // nor does it send the last index on its disk
		}
	case wire.MsgReadIndex:
		common.senderCounts, common.reject = m.SenderCounts(), false
	}
	return common
}

// toOurs translates the message for our core. context becomes its Context, unless the message type
// has its own use for that field. commit is the sender's commit index, which our heartbeat
// replies carry.
func (a *message) toOurs(context uint64, commit wire.Index) wire.Message {
	m := wire.Message{
		Group:    group,
		Type:     a.typ,
		From:     a.from,
		To:       a.to,
		Term:     a.term,
		Index:    a.index,
		LogTerm:  a.logTerm,
		Commit:   a.commit,
		Hint:     a.hint,
		HintTerm: a.hintTerm,
		Reject:   a.reject,
		Entries:  a.entries,
		Context:  context,
	}
	switch a.typ {
	case wire.MsgVote, wire.MsgPreVote, wire.MsgVoteReply, wire.MsgPreVoteReply:
		m.Commit, m.HintTerm = a.commitHint, a.commitHintTerm
		if a.forTransfer {
			m.Context = 1
		}
	case wire.MsgHeartbeat:
		m.Context = a.round
	case wire.MsgHeartbeatReply:
		m.Context, m.Index = a.round, commit
	case wire.MsgReadIndex:
		m.SetSenderCounts(a.senderCounts)
	}
	return m
}

var toTheirTypes = [...]pb.MessageType{
	wire.MsgPreVote:        pb.MsgPreVote,
	wire.MsgPreVoteReply:   pb.MsgPreVoteResp,
	wire.MsgVote:           pb.MsgVote,
	wire.MsgVoteReply:      pb.MsgVoteResp,
	wire.MsgAppend:         pb.MsgApp,
	wire.MsgAppendReply:    pb.MsgAppResp,
	wire.MsgHeartbeat:      pb.MsgHeartbeat,
	wire.MsgHeartbeatReply: pb.MsgHeartbeatResp,
	wire.MsgReadIndex:      pb.MsgReadIndex,
	wire.MsgReadIndexReply: pb.MsgReadIndexResp,
	wire.MsgTimeoutNow:     pb.MsgTimeoutNow,
	wire.MsgSnapshot:       pb.MsgSnap,
}

// fromTheirs translates a message of the reference.
func fromTheirs(m *pb.Message) message {
	typ := wire.MessageType(max(slices.Index(toTheirTypes[:], m.GetType()), 0))
	if typ == 0 {
		panic(fmt.Sprintf("the reference says %s, for which there is no translation", m))
	}

	common := message{
		typ:    typ,
		from:   wire.NodeID(m.GetFrom()),
		to:     wire.NodeID(m.GetTo()),
		term:   wire.Term(m.GetTerm()),
		index:  wire.Index(m.GetIndex()),
		commit: wire.Index(m.GetCommit()),
		reject: m.GetReject(),
	}
	switch typ {
	case wire.MsgVote, wire.MsgPreVote:
		common.logTerm = wire.Term(m.GetLogTerm())
		common.forTransfer = string(m.GetContext()) == transferContext
	case wire.MsgAppend:
		common.logTerm = wire.Term(m.GetLogTerm())
		common.entries = entriesFromTheirs(m.GetEntries())
	case wire.MsgSnapshot:
		common.snap = snapshotFromTheirs(m.GetSnapshot())
		common.index, common.logTerm = common.snap.Index, common.snap.Term
	case wire.MsgAppendReply:
		if common.reject {
			common.hint = wire.Index(m.GetRejectHint())
			common.hintTerm = wire.Term(m.GetLogTerm())
		}
	case wire.MsgHeartbeat, wire.MsgHeartbeatReply:
		if ctx := m.GetContext(); len(ctx) > 0 {
			common.position = binary.LittleEndian.Uint64(ctx)
		}
	case wire.MsgReadIndex, wire.MsgReadIndexReply:
		common.read = binary.LittleEndian.Uint64(m.GetEntries()[0].GetData())
	}
	return common
}

// toTheirs translates the message for the reference.
func (a *message) toTheirs() *pb.Message {
	m := &pb.Message{
		Type:    toTheirTypes[a.typ].Enum(),
		From:    new(uint64(a.from)),
		To:      new(uint64(a.to)),
		Term:    new(uint64(a.term)),
		Index:   new(uint64(a.index)),
		LogTerm: new(uint64(a.logTerm)),
		Commit:  new(uint64(a.commit)),
		Reject:  new(a.reject),
	}
	switch a.typ {
	case wire.MsgVote:
		if a.forTransfer {
			m.Context = []byte(transferContext)
		}
	case wire.MsgAppend:
		m.Entries = entriesToTheirs(a.entries)
	case wire.MsgSnapshot:
		m.Snapshot = snapshotToTheirs(&a.snap)
		m.Index = nil
		m.LogTerm = nil
	case wire.MsgAppendReply:
		if a.reject {
			m.RejectHint = new(uint64(a.hint))
			m.LogTerm = new(uint64(a.hintTerm))
		}
	case wire.MsgHeartbeat, wire.MsgHeartbeatReply:
		m.Reject = nil
		if a.position > 0 {
			m.Context = readContext(a.position)
		}
	case wire.MsgReadIndex:
		m.Term = nil
		m.Entries = []*pb.Entry{{Data: readContext(a.read)}}
	case wire.MsgReadIndexReply:
		if !a.reject {
			m.Entries = []*pb.Entry{{Data: readContext(a.read)}}
		}
	}
	return m
}

// readContext encodes a number for a byte field of the reference's messages, such as the id of
// a read.
func readContext(n uint64) []byte { return binary.LittleEndian.AppendUint64(nil, n) }

func entriesFromTheirs(list []*pb.Entry) []wire.Entry {
	out := make([]wire.Entry, len(list))
	for i, e := range list {
		entry := wire.Entry{
			Term:  wire.Term(e.GetTerm()),
			Index: wire.Index(e.GetIndex()),
			Kind:  wire.EntryData,
			Data:  e.GetData(),
		}
		switch {
		case e.GetType() == pb.EntryConfChangeV2:
			// The entry changes the membership. Its context has our original encoding of the change
			// (see changeToTheirs). The empty change, which ends a joint configuration, has no
			// context.
			cc := readTheirChange(e)
			entry.Kind, entry.Data = wire.EntryChange, cc.GetContext()
			if len(cc.GetChanges()) == 0 {
				entry.Data = wire.AppendChangeSet(nil, &wire.ChangeSet{})
			}
		case len(entry.Data) == 0:
			entry.Kind, entry.Data = wire.EntryEmpty, nil
		}
		out[i] = entry
	}
	return out
}

func entriesToTheirs(list []wire.Entry) []*pb.Entry {
	array := make([]pb.Entry, len(list))
	out := make([]*pb.Entry, len(list))
	for i := range list {
		e := &array[i]
		e.Term = new(uint64(list[i].Term))
		e.Index = new(uint64(list[i].Index))
		e.Data = list[i].Data
		e.Type = pb.EntryNormal.Enum()
		if list[i].Kind == wire.EntryChange {
			e.Type = pb.EntryConfChangeV2.Enum()
			e.Data, _ = proto.Marshal(changeToTheirs(list[i].Data))
		}
		out[i] = e
	}
	return out
}

var theirChanges = [...]pb.ConfChangeType{
	wire.ChangeAddLearner: pb.ConfChangeAddLearnerNode, wire.ChangePromote: pb.ConfChangeAddNode,
	wire.ChangeRemove: pb.ConfChangeRemoveNode, wire.ChangeDemote: pb.ConfChangeAddLearnerNode,
}

// changeToTheirs translates the data of one of our membership change entries. The reference's
// format can express neither a demotion nor ChangeSet.Base, the membership for which the change is
// meant. So the original data travels along as the context, from which entriesFromTheirs
// recovers it.
func changeToTheirs(data []byte) *pb.ConfChangeV2 {
	set := wire.ReadChangeSet(wire.NewReader(data))
	cc := &pb.ConfChangeV2{}
	for _, ch := range set.Changes {
		cc.Changes = append(cc.Changes, &pb.ConfChangeSingle{
			Type:   theirChanges[ch.Kind].Enum(),
			NodeId: new(uint64(ch.Node)),
		})
	}
	if len(cc.Changes) > 0 {
		cc.Context = data
	}
	return cc
}

func readTheirChange(e *pb.Entry) *pb.ConfChangeV2 {
	cc := &pb.ConfChangeV2{}
	must(proto.Unmarshal(e.GetData(), cc))
	return cc
}

func snapshotToTheirs(s *wire.Snapshot) *pb.Snapshot {
	m := &s.Membership
	conf := &pb.ConfState{
		Voters:         ids[uint64](m.Voters),
		Learners:       ids[uint64](m.Learners),
		VotersOutgoing: ids[uint64](m.Outgoing),
		LearnersNext:   ids[uint64](m.Demoted),
		AutoLeave:      new(m.Joint()),
	}
	return &pb.Snapshot{
		// The data holds only the log index of the membership, for which the reference has
		// no field.
		Data: readContext(uint64(m.Index)),
		Metadata: &pb.SnapshotMetadata{
			Index:     new(uint64(s.Index)),
			Term:      new(uint64(s.Term)),
			ConfState: conf,
		},
	}
}

func snapshotFromTheirs(s *pb.Snapshot) wire.Snapshot {
	meta := s.GetMetadata()
	conf := meta.GetConfState()
	return wire.Snapshot{
		Index: wire.Index(meta.GetIndex()), Term: wire.Term(meta.GetTerm()),
		Membership: wire.Membership{
			Index:    wire.Index(binary.LittleEndian.Uint64(s.GetData())),
			Voters:   ids[wire.NodeID](conf.GetVoters()),
			Learners: ids[wire.NodeID](conf.GetLearners()),
			Outgoing: ids[wire.NodeID](conf.GetVotersOutgoing()),
			Demoted:  ids[wire.NodeID](conf.GetLearnersNext()),
		},
	}
}

// ids converts node ids to the other side's type.
func ids[To, From wire.NodeID | uint64](list []From) (out []To) {
	for _, n := range list {
		out = append(out, To(n))
	}
	return out
}
