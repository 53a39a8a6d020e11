package main

import (
	"flotilla/raft/wire"
)

// This file checks two shortcuts for reads that our core takes, and the reference, etcd's raft,
// does not. departures.go lists them as intended differences:
//
//   - asker-counts: a follower that forwards a read (the asker) counts towards the majority that
//     confirms the leader. With three voters, the leader thus answers at once, while the reference
//     first waits for a round of heartbeats.
//   - read-commits: a follower that receives a read index commits up to it, as far as its log is
//     known to equal the leader's.
//
// To judge whether a shortcut was safe, the checks use their own record of the delivered messages.
// recordReadMessage keeps it in the node's pair (pair.go), which also holds both implementations
// and our core's present state, p.now.

// recordReadMessage updates the record of reads for the message m, which is about to be delivered
// to p. For a follower it records the read indexes that the follower is given. For a leader it
// records which rounds each follower has answered, and during which round each forwarded read
// arrived.
func (p *pair) recordReadMessage(m *message) {
	if m.term != p.now.term {
		return // A message of another term proves nothing.
	}
	switch m.typ {
	case wire.MsgReadIndexReply:
		r := p.asked[m.read]
		isOpen := r != nil && !r.done
		if isOpen && !m.reject && m.from == p.now.lead {
			p.readIndex = max(p.readIndex, m.index)
		}
	case wire.MsgHeartbeatReply:
		if leads(&p.now) {
			p.answeredRound[m.from] = max(p.answeredRound[m.from], m.round)
			p.recordReturn(m)
		}
	case wire.MsgReadIndex:
		if leads(&p.now) && m.senderCounts {
			p.recordArrival(m)
		}
	}
}

// recordArrival records the last round that had begun when the forwarded read m first arrived, or 0
// if there was none.
func (p *pair) recordArrival(m *message) {
	if _, repeated := p.roundAtArrival[m.read]; repeated {
		return
	}
	p.roundAtArrival[m.read] = 0
	if rounds := p.rounds[m.term]; len(rounds) > 0 {
		p.roundAtArrival[m.read] = rounds[len(rounds)-1].round
	}
}

// recordRemovals sets p.lastReadAtRemoval for the followers that have answered a round, and were
// removed in this step. Our leader drops all that it knows of those. lastRead is the number of the
// latest read that any node was asked for.
func (p *pair) recordRemovals(lastRead uint64) {
	removed := p.before.members() &^ p.now.members()
	for n, round := range p.answeredRound {
		if round > 0 && removed.has(wire.NodeID(n)) {
			p.lastReadAtRemoval[n] = lastRead
		}
	}
}

// recordReturn clears p.lastReadAtRemoval for the sender of the heartbeat reply m, if it is a member
// again and answers the latest round. Our leader then knows all that the reference does.
func (p *pair) recordReturn(m *message) {
	rounds := p.rounds[m.term]
	isLatest := len(rounds) > 0 && m.round == rounds[len(rounds)-1].round
	if isLatest && p.now.members().has(m.from) {
		p.lastReadAtRemoval[m.from] = 0
	}
}

// mayHaveForgottenAnswer reports whether p leads, and one of its voters may have confirmed the read
// before it was removed and added again.
func (p *pair) mayHaveForgottenAnswer(read uint64) bool {
	for n, lastRead := range p.lastReadAtRemoval {
		if read <= lastRead && p.now.voting().has(wire.NodeID(n)) {
			return leads(&p.now)
		}
	}
	return false
}

// confirmedWithAsker reports whether leader p had a majority for the read that its reply m answers.
// The majority may consist of p, the asker, and the followers that have answered a heartbeat round
// which began after the request arrived.
func (p *pair) confirmedWithAsker(m *message) bool {
	arrivalRound, askerCounts := p.roundAtArrival[m.read]
	// A nodeSet has bit n for node n. The reply's receiver, m.to, is the asker.
	confirmers := setOf([]wire.NodeID{p.id, m.to})
	for n, round := range p.answeredRound {
		if round > arrivalRound {
			confirmers |= 1 << n
		}
	}
	// A joint configuration needs a majority of the outgoing voters too. At other times that set is
	// empty, and passes.
	hasMajority := func(voters nodeSet) bool {
		return voters == 0 || 2*(voters&confirmers).count() > voters.count()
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
