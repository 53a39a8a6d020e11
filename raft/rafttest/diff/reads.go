package main

import (
	"math/bits"

	"flotilla/raft/wire"
)

// This program runs each node twice, with our core and with the reference, etcd's raft, and
// compares the two. A pair holds both halves of one node, and pair.now is our core's present state.
//
// Our core has two shortcuts for reads that the reference lacks. Each is a departure, an intended
// difference that departures.go lists:
//
//   - asker-counts: a follower that forwards a read (the asker) counts towards the majority that
//     confirms the leader. The leader may therefore answer sooner than the reference does.
//   - read-commits: a follower that receives a read index commits up to it, as far as its log is
//     known to equal the leader's.
//
// This file checks that our core takes these shortcuts only when they are safe. It does not trust
// the core's state for that, but keeps its own record of the delivered messages. In a message, read
// is the number of a read. A round is one of the numbered rounds of heartbeats with which a leader
// confirms reads. The record is in these fields of a pair:
//
//   - asked has the reads that were asked at this node.
//   - readIndex is the highest read index that a follower has got from its leader.
//   - rounds has a leader's rounds in each term, and answered has the highest round that each
//     follower has answered.
//   - arrivals has, for each forwarded read, the last round that had begun when it arrived.

// recordReadMessage updates the record of reads for the message m, which is about to be delivered
// to p. For a follower it records the read indexes that the follower is given. For a leader it
// records which rounds each follower has answered, and during which round each forwarded read
// arrived.
func (p *pair) recordReadMessage(m *message) {
	switch {
	case m.term != p.now.term:
		// A message of another term proves nothing.
	case m.typ == wire.MsgReadIndexReply && !m.reject && m.from == p.now.lead:
		if r := p.asked[m.read]; r != nil && !r.done {
			p.readIndex = max(p.readIndex, m.index)
		}
	case !leads(&p.now):
		// The remaining cases concern only a leader.
	case m.typ == wire.MsgHeartbeatReply:
		p.answered[m.from] = max(p.answered[m.from], m.round)
	case m.typ == wire.MsgReadIndex && m.counts:
		// The asker counts for this read. Record the last round that had begun when the request
		// first arrived, or 0 if there was none.
		if _, repeated := p.arrivals[m.read]; repeated {
			return
		}
		p.arrivals[m.read] = 0
		if rounds := p.rounds[m.term]; len(rounds) > 0 {
			p.arrivals[m.read] = rounds[len(rounds)-1].round
		}
	}
}

// confirmedWithAsker reports whether leader p had a majority for the read that its reply m answers.
// The majority may consist of p, the asker, and the followers that have answered a heartbeat round
// which began after the request arrived.
func (p *pair) confirmedWithAsker(m *message) bool {
	arrivalRound, askerCounts := p.arrivals[m.read]
	// A nodeSet has bit n for node n. The reply's receiver, m.to, is the asker.
	confirmers := setOf([]wire.NodeID{p.id, m.to})
	for n, round := range p.answered {
		if round > arrivalRound {
			confirmers |= 1 << n
		}
	}
	// A joint configuration needs a majority of the outgoing voters too. At other times that set is
	// empty, and passes.
	hasMajority := func(voters nodeSet) bool {
		return voters == 0 || 2*bits.OnesCount8(uint8(voters&confirmers)) > bits.OnesCount8(uint8(voters))
	}
	return askerCounts && hasMajority(p.now.voters) && hasMajority(p.now.outgoing)
}

// applyReadIndex handles the departure read-commits, after m was delivered to both halves of p. If
// our core has rightly advanced its commit index to a read index, the reference's commit index is
// set to the same value. Any other difference is left for compareState to report.
func (w *simulation) applyReadIndex(p *pair, m *message) {
	mayCommit := m.typ == wire.MsgReadIndexReply || m.typ == wire.MsgAppend
	if m.term != p.now.term || !mayCommit {
		return
	}
	ours := p.ours.core.Status().Commit
	// theirs points to the unexported field that holds the reference's commit index.
	theirs := theirCommit.in(p.theirs.node)

	// p's log is known to equal the leader's up to p.verified. An append extends that to its own
	// last entry.
	verified := max(p.verified, m.index+wire.Index(len(m.entries)))
	if m.typ == wire.MsgReadIndexReply {
		verified = p.verified
	}
	// Our commit index may be ahead only if it is exactly what the shortcut allows.
	if wire.Index(*theirs) < ours && ours == min(p.readIndex, verified) {
		w.countDeparture(depReadCommits)
		*theirs = uint64(ours)
	}
}
