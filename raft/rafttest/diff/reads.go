package main

import (
	"math/bits"

	"flotilla/raft/wire"
)

// This file recognises the departures asker-counts and read-commits, by the harness' own record of
// the messages.

// recordReadMessage records what m, which is about to be delivered to p, means for reads.
func (p *pair) recordReadMessage(m *message) {
	switch {
	case m.term != p.now.term:
	case m.typ == wire.MsgReadIndexReply && !m.reject && m.from == p.now.lead:
		if r := p.asked[m.read]; r != nil && !r.done {
			p.readIndex = max(p.readIndex, m.index)
		}
	case !leads(&p.now):
	case m.typ == wire.MsgHeartbeatReply:
		p.answered[m.from] = max(p.answered[m.from], m.round)
	case m.typ == wire.MsgReadIndex && m.counts:
		if _, repeated := p.arrivals[m.read]; repeated {
			return
		}
		p.arrivals[m.read] = 0
		if rounds := p.rounds[m.term]; len(rounds) > 0 {
			p.arrivals[m.read] = rounds[len(rounds)-1].round
		}
	}
}

// confirmedWithAsker reports whether the read that m answers has a majority: leader p, the asker,
// and those that have answered a round which began after the request came.
func (p *pair) confirmedWithAsker(m *message) bool {
	arrival, counts := p.arrivals[m.read]
	inTerm := setOf([]wire.NodeID{p.id, m.to})
	for n, round := range p.answered {
		if round > arrival {
			inTerm |= 1 << n
		}
	}
	majority := func(voters nodeSet) bool {
		return voters == 0 || 2*bits.OnesCount8(uint8(voters&inTerm)) > bits.OnesCount8(uint8(voters))
	}
	return counts && majority(p.now.voters) && majority(p.now.outgoing)
}

// applyReadIndex gives the reference the commit index that our core has taken from a read index,
// after both were given m.
func (w *simulation) applyReadIndex(p *pair, m *message) {
	if m.term != p.now.term || m.typ != wire.MsgReadIndexReply && m.typ != wire.MsgAppend {
		return
	}
	ours, theirs := p.ours.core.Status().Commit, theirCommit.in(p.theirs.node)
	compared := max(p.verified, m.index+wire.Index(len(m.entries)))
	if m.typ == wire.MsgReadIndexReply {
		compared = p.verified
	}
	if wire.Index(*theirs) < ours && ours == min(p.readIndex, compared) {
		w.countDeparture(depReadCommits)
		*theirs = uint64(ours)
	}
}
