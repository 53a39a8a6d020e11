package main

import (
	"slices"

	"flotilla/raft/wire"
)

// compareMessages compares the messages (p.out) that our core and the reference, etcd's raft, have
// sent at node p in response to the same input, stim. p.before and p.now are our core's state
// before and after that step. The two sides are numbered 0 and 1, so 1-side is the other side.
//
// The two sides should send the same messages, except for the departures, which are the intended
// differences. Each has a variable named dep... in departures.go, with the reason why it is safe.
//
//  1. A message is matched with an equal message of the other side, and both are dropped. If there
//     is no equal message, it is added to p.unmatched.
//  2. An unmatched message is dropped if a departure explains it. The explain functions below each
//     recognise the departures of one message type. They return a departure and whether it applies.
//  3. A message that is still unmatched fails the run, unless a write to disk is pending. The other
//     side may be holding its copy until that write is durable.
func (w *simulation) compareMessages(p *pair, stim *stimulus) {
	// p.verified is the index up to which the node's log is known to equal the leader's. It rises
	// when an append or a snapshot from the leader is delivered.
	if stim.kind == doDeliver && stim.m.typ == wire.MsgAppend {
		p.verifyAppend(stim.m)
	}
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

// matchMessage looks for an unmatched message of the other side that equals m, which side has sent.
// If it finds one, it removes that message. Otherwise it adds m to p.unmatched.
func (w *simulation) matchMessage(p *pair, side int, m *message) {
	// Remember our highest acknowledgement of appends. The reference may send several where our
	// core sends only the highest; see explainAppendReply.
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
			// The other side sent its copy in an earlier step, while this side waited for a write
			// to disk.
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
// A leader confirms reads with a round of heartbeats. Our core numbers the rounds, while the
// reference numbers the single reads. The simulation records both numbers in each heartbeat: round
// is our number, and position is the reference's, which is 0 if no read waits.
func (w *simulation) sameRound(side int, m, o *message) bool {
	ours, theirs := m, o
	if side == sideTheirs {
		ours, theirs = o, m
	}

	switch {
	case m.typ != wire.MsgHeartbeat && m.typ != wire.MsgHeartbeatReply, ours.position == theirs.position:
		return true
	case theirs.position == 0:
		// No read waits at the reference, while our heartbeats repeat their latest round.
		w.countDeparture(depRoundRepeated)
		return true
	case m.typ == wire.MsgHeartbeat && ours.round == theirs.round && theirs.position > ours.position:
		w.countDeparture(depReadRefused) // the reference still serves a read that ours refused
		return true
	case m.typ == wire.MsgHeartbeatReply && ours.round == theirs.round:
		// Several reads share one round of ours, so one round corresponds to several positions.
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
			// The network carries the messages of only one side, the carrier. A snapshot that only
			// the other side has sent never arrives, so tell that side that it has failed.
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
		// Either side may send a snapshot when the other does not, provided that the snapshot is
		// correct.
		return depSnapshotAlone, w.isValidSnapshot(p, &m.message)
	case wire.MsgHeartbeat:
		return explainHeartbeat(p, stim, side, &m.message)
	case wire.MsgHeartbeatReply:
		return w.explainHeartbeatReply(p, side, m)
	case wire.MsgPreVoteReply:
		// For a pre-vote of the current term, one side has refused and the other has granted in the
		// same step.
		return depEqualTermPreVote, p.takeFromOtherSide(side, func(o unmatchedMessage) bool {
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
		// The reference still sends a message of an earlier term, which our core drops.
		return depLatePromise, side == sideTheirs && m.term < p.now.term
	case wire.MsgTimeoutNow:
		// During a transfer of leadership, the reference repeats its order to the chosen successor
		// (transferee) to campaign.
		return depOrderRepeated, side == sideTheirs && p.before.transferee == m.to
	case wire.MsgReadIndexReply:
		return w.explainReadReply(p, side, &m.message)
	}
	return 0, false
}

// explainReadReply explains a read index reply that only one side has sent. Our core may refuse a
// read, or confirm it earlier than the reference. p.endedEarly records why, so that the reference's
// later reply is explained by the same departure. p.owedReadIndex has the few that ours confirms
// later.
func (w *simulation) explainReadReply(p *pair, side int, m *message) (departure, bool) {
	if side == sideTheirs {
		if d, ok := p.endedEarly[m.read]; ok {
			return d, true
		}
		// The reference may also answer a read that the asker has forgotten in a restart, or has
		// already seen refused or done.
		r := w.nodes[m.to].asked[m.read]
		if r == nil || r.refused || r.done {
			return depReadRefused, true
		}
		if !p.mayHaveForgottenAnswer(m.read) {
			return 0, false
		}
		p.owedReadIndex[m.read] = m.index
		return depAnswerForgotten, true
	}

	owed, isOwed := p.owedReadIndex[m.read]
	switch {
	case m.reject:
		p.endedEarly[m.read] = depReadRefused
		return depReadRefusal, true
	case isOwed:
		// The reference has replied before. Ours must not be older, or the read would be stale.
		delete(p.owedReadIndex, m.read)
		return depAnswerForgotten, owed <= m.index && m.index <= p.now.commit
	case m.index <= p.now.commit && p.confirmedWithAsker(m):
		// Our core counts the follower that asks towards the majority, and needed no further round.
		p.endedEarly[m.read] = depAskerCounts
	case !p.now.sameVoters(&p.before):
		// The voters have changed in this step, and a majority of the new ones has answered
		// already.
		p.endedEarly[m.read] = depReadAtChange
	case w.readsSharedRound(p):
		// Several reads have shared a round, which confirms all of them in our core and only one in
		// the reference.
		p.endedEarly[m.read] = depRoundsBatched
	default:
		return 0, false
	}
	return p.endedEarly[m.read], true
}

// takeFromOtherSide removes the other side's first unmatched message that satisfies match, and
// reports whether there was one.
func (p *pair) takeFromOtherSide(side int, match func(unmatchedMessage) bool) bool {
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
	case p.takeFromOtherSide(side, sameButForCommit):
		return depAppendCommit, true
	case len(m.entries) == 0:
		return depEmptyAppend, true
	case stim.kind == doUnreachable && stim.peer == m.to:
		// The reference probes such a follower at once, and our core only when it has heard from it.
		return depProbeUnreachable, true
	case p.sameNext[m.to] && !mayMoveNextApart(stim):
		// Both sides had the same next index for this follower, and nothing gave them a reason to
		// differ. So both must send these entries.
		return 0, false
	case m.index < p.before.match[m.to]+1 || side == sideTheirs:
		// The append counts as a repetition in two cases: its first entry is one that the follower
		// is known to have (match), or the reference has sent it.
		return depAppendAgain, true
	}
	// Our core begins to replicate to this follower at another step or index than the
	// reference does.
	return depProbeLater, true
}

// mayMoveNextApart reports whether an input may leave the two sides with different next indexes for
// a follower. Any delivered message may, except a successful acknowledgement.
func mayMoveNextApart(stim *stimulus) bool {
	if stim.kind != doDeliver {
		return false
	}
	isAck := stim.m.typ == wire.MsgAppendReply && !stim.m.reject
	return !isAck
}

// explainHeartbeat explains a heartbeat that only one side has sent. The cases are, in order:
//   - Our leader has been removed from the voters, and announces its commit index one last time.
//   - Our leader has stepped down for lack of a quorum, and the reference has yet to do so.
//   - The reference begins a round for one read, which our core has put into a shared round.
func explainHeartbeat(p *pair, stim *stimulus, side int, m *message) (departure, bool) {
	steppedDown := leads(&p.before) && !leads(&p.now)
	switch {
	case side == sideOurs && steppedDown && !p.now.voting().has(p.id):
		return depFinalCommit, true
	case side == sideTheirs && stim.kind == doTick && steppedDown:
		return depQuorumClock, true // sent before the harness made the reference check its quorum
	case side == sideTheirs && m.position != 0 && stim.kind != doTick:
		return depRoundsBatched, true
	}
	return 0, false
}

// explainHeartbeatReply explains a heartbeat reply that only one side has sent. The reference may
// send one late, for an old term. Our core also uses this message to decline a transfer of
// leadership (reject), and as a notice of its term to an outdated sender (round 0).
func (w *simulation) explainHeartbeatReply(p *pair, side int, m *unmatchedMessage) (departure, bool) {
	// The reference's form of a notice is an append reply with index 0.
	isTheirNotice := func(o unmatchedMessage) bool {
		return o.typ == wire.MsgAppendReply && o.to == m.to && o.index == 0 && !o.reject && o.term == m.term
	}
	switch {
	case side == sideTheirs:
		return depLatePromise, m.term < p.now.term
	case m.reject:
		return depTransferDeclined, true
	case m.round == 0:
		// If the reference has sent no notice, ours must answer a request that expectTermNotice has
		// recorded.
		if p.takeFromOtherSide(side, isTheirNotice) {
			return depNoticeShape, true
		}
		return depNoticeToCandidate, p.takeNotice(m.to, m.term)
	case m.position == 0 && w.nodes[m.to].hasBegun(m.term, m.round):
		// Our notice looks like the reference's answer to a heartbeat while no read waits. If those
		// two were matched, our own answer to that heartbeat is left, and stands in for the notice.
		return depNoticeSwapped, p.takeFromOtherSide(side, isTheirNotice)
	}
	return 0, false
}

// explainAppendReply explains an append reply that only the reference has sent. Either the reply is
// of an old term, or our core has acknowledged the same or a higher index to that leader (p.acked).
func explainAppendReply(p *pair, side int, m *unmatchedMessage) (departure, bool) {
	switch {
	case side == sideOurs:
		return 0, false
	case m.term < p.now.term:
		return depLatePromise, true
	case !m.reject && m.index > 0 && m.index <= p.ackedBefore(&m.message):
		return depAckMerged, true
	}
	return 0, false
}

// takeNotice reports whether node to is still owed a notice of term, and if so counts the notice as
// given. See expectTermNotice.
func (p *pair) takeNotice(to wire.NodeID, term wire.Term) bool {
	n := &p.owedNotices[to]
	if n.term != term || n.count == 0 {
		return false
	}
	n.count--
	return true
}

// expectTermNotice records that a vote request or snapshot of an old term came from a node. Our
// core answers it with a notice of the current term, while the reference stays silent.
func (p *pair) expectTermNotice(from wire.NodeID) {
	n := &p.owedNotices[from]
	if n.term != p.now.term {
		*n = notices{term: p.now.term}
	}
	n.count++
}
