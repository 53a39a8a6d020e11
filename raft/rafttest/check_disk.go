package rafttest

import (
	"fmt"
	"maps"

	"flotilla/raft/wire"
)

// The checkers in this file verify that a replica's messages promise only what its disk holds. Each
// gets every Event of a simulated run, together with the Model of all replicas, and returns an
// error for a violation. A ballot is a pair of a voter and a term.

// voteIn returns the ballot and the candidate of the vote that a sent message reveals, if any. A
// granted vote reveals one, and so does a vote request, since a candidate votes for itself.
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

// voteDurability checks that a vote is on disk before it is granted, and that a candidate's own
// vote is on disk before it asks for other votes. The map has the candidate of each vote that is
// on disk.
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

// singleVote checks that a replica votes for only one candidate in a term, even across crashes
// (section 3.4 of the Raft thesis). The map has the candidate of each vote that was sent so far.
type singleVote map[ballot]wire.NodeID

// observe compares a vote that is sent with the one sent before.
func (votes singleVote) observe(_ *Model, e *Event) error {
	if e.Kind == eventRebuild {
		// The new replica has forgotten these votes. The checker rebuiltReplica limits its own.
		maps.DeleteFunc(votes, func(b ballot, _ wire.NodeID) bool { return b.node == e.Node })
	}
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

// ackDurability checks that the entry which a follower acknowledges is on its disk, and equals the
// entry of that term's leader. Pending writes and unverified entries must not be acknowledged.
func ackDurability(m *Model, e *Event) error {
	msg := &e.Message
	if e.Kind != EventSend || msg.Type != wire.MsgAppendReply || msg.Reject || msg.Index == 0 {
		return nil
	}

	r := m.Replica(e.Node)
	if msg.Index > r.Durable.Last() {
		return fmt.Errorf("%s acknowledges %d to %s and has %d on disk", e.Node, msg.Index, msg.To, r.Durable.Last())
	}

	// The entry can be compared only while the receiver still leads that term. Now is a replica's
	// present status. View is its log including the pending writes, and Durable its log on disk.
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
