package rafttest

import (
	"fmt"

	"flotilla/raft/wire"
)

// voteIn returns the vote that a message shows: a vote given, or a vote asked for, which is one for
// oneself.
func voteIn(e *Event) (ballot, wire.NodeID, bool) {
	msg := &e.Message
	switch {
	case e.Kind != EventSend:
	case msg.Type == wire.MsgVoteReply && !msg.Reject:
		return ballot{e.Node, msg.Term}, msg.To, true
	case msg.Type == wire.MsgVote:
		return ballot{e.Node, msg.Term}, e.Node, true
	}
	return ballot{}, wire.NoNode, false
}

// voteDurability: a vote is on disk before it is given, and a candidate's own before it asks.
type voteDurability map[ballot]wire.NodeID

// observe records durable votes and checks those that are sent.
func (durable voteDurability) observe(_ *Model, e *Event) error {
	if e.Kind == EventDurable && e.Update.SetHardState {
		durable[ballot{e.Node, e.Update.HardState.Term}] = e.Update.HardState.Vote
	}
	if b, candidate, ok := voteIn(e); ok && durable[b] != candidate {
		return fmt.Errorf("%s tells %s of its vote for %s in term %d, its disk says %s",
			e.Node, e.Message.To, candidate, b.term, FormatNode(durable[b]))
	}
	return nil
}

// singleVote: a replica votes for one candidate in a term, across crashes (thesis section 3.4).
type singleVote map[ballot]wire.NodeID

// observe compares a vote that is sent with the one sent before.
func (votes singleVote) observe(_ *Model, e *Event) error {
	b, candidate, ok := voteIn(e)
	if !ok {
		return nil
	}
	if old, ok := votes[b]; ok && old != candidate {
		return fmt.Errorf("%s votes for %s in term %d after it had voted for %s", e.Node, candidate, b.term, old)
	}
	votes[b] = candidate
	return nil
}

// ackDurability: what a follower acknowledges is on its disk and is what the leader of that term
// holds: nothing that is still in flight, and nothing the leader has not verified.
func ackDurability(m *Model, e *Event) error {
	msg := &e.Message
	if e.Kind != EventSend || msg.Type != wire.MsgAppendReply || msg.Reject || msg.Index == 0 {
		return nil
	}

	r := m.Replica(e.Node)
	if msg.Index > r.Durable.Last() {
		return fmt.Errorf("%s acknowledges %d to %s and has %d on disk", e.Node, msg.Index, msg.To, r.Durable.Last())
	}

	leader := m.Replica(msg.To)
	if !leader.Alive || !isLeader(leader.Now) || leader.Now.Term != msg.Term {
		return nil
	}
	if got, want := r.Durable.At(msg.Index), leader.View.At(msg.Index); got != want {
		return fmt.Errorf("%s acknowledges entry %d of term %d to leader %s, who has term %d there",
			e.Node, msg.Index, got.Term, msg.To, want.Term)
	}
	return nil
}
