package main

import (
	"slices"

	"flotilla/raft/wire"
)

// compareMessages matches the messages that our core and the reference, the two sides of p, have
// sent in this step.
//
// A message without an equal on the other side goes to p.unmatched. It may stay there while a write
// is pending, because the other side may be holding its copy until the write is durable. Otherwise
// a departure (an intended difference, see departures.go) must explain it, or the run fails. The
// explain functions below each recognise the departures of one message type.
func (w *simulation) compareMessages(p *pair, stim *stimulus) {
	if stim.kind == doDeliver && stim.m.typ == wire.MsgAppend {
		p.verifyAppend(stim.m)
	}
	// An append or a snapshot from the leader extends the part of the log that is known to equal
	// the leader's (p.verified).
	gotSnapshot := stim.kind == doDeliver && stim.m.typ == wire.MsgSnapshot
	if gotSnapshot && stim.m.term == p.now.term && p.now.lead == stim.m.from {
		p.verified = max(p.verified, stim.m.index)
	}

	for side := range p.out {
		for i := range p.out[side].messages {
			w.matchMessage(p, side, &p.out[side].messages[i])
		}
	}

	w.explainAll(p, stim)
	for side := range p.unmatched {
		if len(p.unmatched[side]) > 0 && !p.pending() && w.failure == nil {
			w.failf(p, "said by one side only: %s: %s", sideNames[side], &p.unmatched[side][0].message)
		}
	}
}

// matchMessage cancels m, which side has sent, against an equal unmatched message of the other
// side. If there is none, m becomes unmatched itself.
func (w *simulation) matchMessage(p *pair, side int, m *message) {
	// Remember our highest acknowledgement, which may stand for several of the reference's.
	if side == sideOurs && m.typ == wire.MsgAppendReply && !m.reject {
		p.acked = highestAck{to: m.to, term: m.term, index: max(m.index, p.ackedBefore(m))}
	}
	other := &p.unmatched[1-side]
	for i := range *other {
		o := &(*other)[i]
		if !o.same(m) || !w.sameRound(side, m, &o.message) {
			continue
		}
		if o.stepNum != w.steps {
			w.countDeparture(depHeldLonger)
		}
		*other = slices.Delete(*other, i, i+1)
		return
	}
	p.unmatched[side] = append(p.unmatched[side], unmatchedMessage{message: *m, stepNum: w.steps})
}

// ackedBefore returns the highest index that our core has already acknowledged to m's receiver in
// m's term, or 0.
func (p *pair) ackedBefore(m *message) wire.Index {
	if p.acked.to == m.to && p.acked.term == m.term {
		return p.acked.index
	}
	return 0
}

// sameRound reports whether two heartbeats or heartbeat replies belong to the same read round,
// allowing for departures. It is true for messages of other types. m was sent by side, and o by the
// other side.
//
// Each heartbeat has both sides' numbers for the reads that it confirms: round is ours, and
// position the reference's, which is 0 if no read waits.
func (w *simulation) sameRound(side int, m, o *message) bool {
	ours, theirs := m, o
	if side == sideTheirs {
		ours, theirs = o, m
	}

	switch {
	case m.typ != wire.MsgHeartbeat && m.typ != wire.MsgHeartbeatReply, ours.position == theirs.position:
		return true
	case theirs.position == 0:
		w.countDeparture(depRoundRepeated)
		return true
	case m.typ == wire.MsgHeartbeat && ours.round == theirs.round && theirs.position > ours.position:
		w.countDeparture(depReadRefused) // the reference still serves a read that ours refused
		return true
	case m.typ == wire.MsgHeartbeatReply && ours.round == theirs.round:
		w.countDeparture(depRoundsBatched)
		return true
	}
	return false
}

// explainAll removes the unmatched messages that a departure explains.
func (w *simulation) explainAll(p *pair, stim *stimulus) {
	for side := range p.unmatched {
		kept := p.unmatched[side][:0]
		for i := range p.unmatched[side] {
			m := p.unmatched[side][i]
			d, ok := w.explain(p, stim, side, &m)
			if !ok {
				kept = append(kept, m)
				continue
			}
			if w.trace != nil {
				w.tracef("        %s alone: %s\n", sideNames[side], &m.message)
			}
			w.countDeparture(d)
			// Only the carrier's messages go onto the network. The other side must not wait for a
			// snapshot that never arrives.
			if m.typ == wire.MsgSnapshot && side != w.plan.carrier {
				w.reportSnapshotFailed(p, side, &m.message)
			}
		}
		p.unmatched[side] = kept
	}
}

// explain returns the departure that accounts for only one side sending m, and whether there
// is one.
func (w *simulation) explain(p *pair, stim *stimulus, side int, m *unmatchedMessage) (departure, bool) {
	switch m.typ {
	case wire.MsgAppend:
		return w.explainAppend(p, stim, side, &m.message)
	case wire.MsgSnapshot:
		return depSnapshotAlone, w.isValidSnapshot(p, &m.message)
	case wire.MsgHeartbeat:
		return explainHeartbeat(p, stim, side, &m.message)
	case wire.MsgHeartbeatReply:
		return explainHeartbeatReply(p, side, m)
	case wire.MsgPreVoteReply:
		// For a pre-vote of the current term, one side has refused and the other has granted in the
		// same step.
		return depEqualTermPreVote, p.takeOther(side, func(o unmatchedMessage) bool {
			return o.typ == m.typ &&
				o.to == m.to &&
				o.stepNum == m.stepNum &&
				o.reject != m.reject &&
				o.term == m.term &&
				m.term == p.now.term
		})
	case wire.MsgAppendReply:
		return explainAppendReply(p, side, m)
	case wire.MsgVoteReply, wire.MsgVote:
		return depLatePromise, side == sideTheirs && m.term < p.now.term
	case wire.MsgTimeoutNow:
		return depOrderRepeated, side == sideTheirs && p.before.transferee == m.to
	case wire.MsgReadIndexReply:
		return w.explainReadReply(p, side, &m.message)
	}
	return 0, false
}

// explainReadReply explains a read index reply that only one side has sent. Our core may refuse a
// read, or confirm it earlier than the reference. p.endedEarly records why, so that the reference's
// later reply is explained by the same departure.
func (w *simulation) explainReadReply(p *pair, side int, m *message) (departure, bool) {
	if side == sideTheirs {
		if d, ok := p.endedEarly[m.read]; ok {
			return d, true
		}
		r := w.nodes[m.to].asked[m.read]
		return depReadRefused, r == nil || r.refused || r.done
	}

	switch {
	case m.reject:
		p.endedEarly[m.read] = depReadRefused
		return depReadRefusal, true
	case m.index <= p.now.commit && p.confirmedWithAsker(m):
		p.endedEarly[m.read] = depAskerCounts
	case !p.now.sameVoters(&p.before):
		p.endedEarly[m.read] = depReadAtChange
	case w.batched(p):
		p.endedEarly[m.read] = depRoundsBatched
	default:
		return 0, false
	}
	return p.endedEarly[m.read], true
}

// takeOther removes the other side's first unmatched message that satisfies match, and reports
// whether there was one.
func (p *pair) takeOther(side int, match func(unmatchedMessage) bool) bool {
	i := slices.IndexFunc(p.unmatched[1-side], match)
	if i >= 0 {
		p.unmatched[1-side] = slices.Delete(p.unmatched[1-side], i, i+1)
	}
	return i >= 0
}

// explainAppend lets one side send an append at another time than the other, provided that the
// append agrees with the leader's log and commit index.
func (w *simulation) explainAppend(p *pair, stim *stimulus, side int, m *message) (departure, bool) {
	log := p.ours.log
	agreesWithLeader := m.term == p.now.term &&
		m.commit <= p.now.commit &&
		(m.index == 0 || termAt(log, m.index) == m.logTerm) &&
		int(m.index)+len(m.entries) <= len(log) &&
		slices.EqualFunc(m.entries, log[m.index:][:len(m.entries)], sameEntry)
	sameButForCommit := func(o unmatchedMessage) bool {
		alike := o.message
		alike.commit = m.commit
		return alike.same(m)
	}
	switch {
	case !agreesWithLeader:
		return 0, false
	case p.takeOther(side, sameButForCommit):
		return depAppendCommit, true
	case len(m.entries) == 0:
		return depEmptyAppend, true
	case p.inStep[m.to] && (stim.kind != doDeliver || stim.m.typ == wire.MsgAppendReply && !stim.m.reject):
		// Both sides had the same next index for this follower, so both must send these entries.
		return 0, false
	case m.index < p.before.match[m.to]+1 || side == sideTheirs:
		return depAppendAgain, true
	}
	return depProbeLater, true
}

// explainHeartbeat explains a heartbeat that only one side has sent: the last one of a leader of
// ours that was removed, one from a reference that has yet to notice its lost quorum, or the
// reference's extra one for a read that ours has put into a shared round.
func explainHeartbeat(p *pair, stim *stimulus, side int, m *message) (departure, bool) {
	switch {
	case side == sideOurs && leads(&p.before) && !leads(&p.now) && !p.now.voting().has(p.id):
		return depFinalCommit, true
	case side == sideTheirs && stim.kind == doTick && leads(&p.before) && !leads(&p.now):
		return depQuorumClock, true // sent before the harness made it check its quorum
	case side == sideTheirs && m.position != 0 && stim.kind != doTick:
		return depRoundsBatched, true
	}
	return 0, false
}

// explainHeartbeatReply explains a heartbeat reply that only one side has sent. The reference may
// send one late, for an old term. Our core also uses this message to decline a transfer of
// leadership (reject), and as a notice of its term to an outdated sender (round 0).
func explainHeartbeatReply(p *pair, side int, m *unmatchedMessage) (departure, bool) {
	switch {
	case side == sideTheirs:
		return depLatePromise, m.term < p.now.term
	case m.reject:
		return depTransferDeclined, true
	case m.round == 0:
		isTheirNotice := func(o unmatchedMessage) bool {
			return o.typ == wire.MsgAppendReply && o.to == m.to && o.index == 0 && !o.reject && o.term == m.term
		}
		if p.takeOther(side, isTheirNotice) {
			return depNoticeShape, true
		}
		return depNoticeToCandidate, p.takeNotice(m.to, m.term)
	}
	return 0, false
}

// explainAppendReply explains an append reply that only the reference has sent: it is of an old
// term, or a higher acknowledgement of ours covers it.
func explainAppendReply(p *pair, side int, m *unmatchedMessage) (departure, bool) {
	switch {
	case side == sideOurs:
		return 0, false
	case m.term < p.now.term:
		return depLatePromise, true
	case !m.reject && m.index > 0 && m.term == p.acked.term && m.to == p.acked.to && m.index <= p.acked.index:
		return depAckMerged, true
	}
	return 0, false
}

// takeNotice reports whether node to is still owed a notice of term, and if so counts the notice as
// given. See expectTermNotice.
func (p *pair) takeNotice(to wire.NodeID, term wire.Term) bool {
	n := &p.noticed[to]
	if n.term != term || n.count == 0 {
		return false
	}
	n.count--
	return true
}

// expectTermNotice records that a vote request or snapshot of an old term came from a node. Our
// core answers it with a notice of the current term, while the reference stays silent.
func (p *pair) expectTermNotice(from wire.NodeID) {
	n := &p.noticed[from]
	if n.term != p.now.term {
		*n = notices{term: p.now.term}
	}
	n.count++
}
