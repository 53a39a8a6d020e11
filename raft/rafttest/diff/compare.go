package main

import (
	"runtime/debug"
	"strings"

	"flotilla/raft/wire"
)

// compareState fails the run unless the two sides of p have the same state and log after a step.
//
// p runs our core and the reference, etcd's raft ("theirs"), on the same input. p.before and p.now
// are our core's state before and after the step. An intended difference, which departures.go
// lists, is only counted (countDeparture).
func (w *simulation) compareState(p *pair) {
	theirs := p.theirs.state()
	ours := p.now
	// While a write to the simulated disk is pending, one side may have applied more than the
	// other. Leave the applied index and the membership out of the comparison until the write is
	// done, by copying our values over theirs.
	if p.pending() && ours.applied != theirs.applied {
		w.countDeparture(depAppliedLater)
		theirs.applied = ours.applied
		theirs.voters = ours.voters
		theirs.learners = ours.learners
		theirs.outgoing = ours.outgoing
		theirs.demoted = ours.demoted
	}

	// A leader's next index for a follower may differ between the sides, so it is not compared. But
	// where the sides agreed on it before this step, both must send the same entries, so record
	// those followers for explainAppend. p.theirNext still has the reference's next indexes from
	// before this step.
	p.sameNext = [maxNodes + 1]bool{}
	for n, next := range p.before.next {
		p.sameNext[n] = next != 0 && next == p.theirNext[n]
	}

	p.theirNext = theirs.next
	theirs.next = ours.next
	if ours != theirs {
		w.failf(p, "states differ")
		return
	}
	w.compareLogs(p)
	w.updateVerified(p)
}

// compareLogs compares what was written to either log since the last step.
func (w *simulation) compareLogs(p *pair) {
	ours, theirs := p.ours.log, p.theirs.log
	if len(ours) != len(theirs) {
		w.failf(p, "logs end at %d and %d", len(ours), len(theirs))
		return
	}

	// firstChanged is the lowest index that a side has written, or 0 if it has written nothing. low
	// is the lowest of both sides.
	low := p.ours.firstChanged
	if low == 0 || (p.theirs.firstChanged != 0 && p.theirs.firstChanged < low) {
		low = p.theirs.firstChanged
	}
	if low == 0 {
		return
	}

	// The entry with index 1 is at position 0 of a log.
	for i := low - 1; int(i) < len(ours); i++ {
		if !sameEntry(ours[i], theirs[i]) {
			w.failf(p, "logs differ at %d: %s, %s", i+1, entriesString(ours[i:i+1]), entriesString(theirs[i:i+1]))
			return
		}
	}
}

// updateVerified updates p.verified, the index up to which p's log is known to equal its leader's.
// Committed entries always count as verified.
//
// A change of role, term or leader resets p.verified. It also resets p.readIndex, the read index
// that p has got as a follower, and p.answeredRound, the highest round of heartbeats that each of
// p's followers has answered, and with it p.lastReadAtRemoval.
func (w *simulation) updateVerified(p *pair) {
	if p.now.role != p.before.role || p.now.term != p.before.term || p.now.lead != p.before.lead {
		p.verified = 0
		p.readIndex = 0
		p.answeredRound = [maxNodes + 1]uint64{}
		p.lastReadAtRemoval = [maxNodes + 1]uint64{}
	}
	p.verified = max(p.verified, p.before.commit)
}

// verifyAppend raises p.verified to the last entry of the append message m, if p has accepted m
// from its leader.
func (p *pair) verifyAppend(m *message) {
	last := m.index + wire.Index(len(m.entries))
	if m.term != p.now.term || p.now.lead != m.from {
		return
	}
	// m.index and m.logTerm name the entry before the appended ones. A follower accepts the append
	// if that entry is committed, or is in its log with that term.
	accepted := m.index <= p.before.commit || termAt(p.ours.log, m.index) == m.logTerm
	if accepted && int(last) <= len(p.ours.log) {
		p.verified = max(p.verified, last)
	}
}

// compareReads checks that the reads which ended in this step ended on both sides with the same
// index, or that a departure (an intended difference) explains why not. stim is the input of the
// step. p.out has each side's output of the step. p.asked has a record of each read: its fields
// done, refused and index hold our answer, and theirsDone and theirsIndex the reference's.
func (w *simulation) compareReads(p *pair, stim *stimulus) {
	if !w.recordOurReads(p) {
		return
	}
	w.matchTheirReads(p)
	w.matchOurReads(p, stim)
}

// recordOurReads records our answers of this step in p.asked. None may be stale, that is, below the
// highest commit index of any node when the read was asked for. It returns false if an answer
// belongs to no open read.
func (w *simulation) recordOurReads(p *pair) bool {
	for _, answer := range p.out[sideOurs].readResults {
		asked := p.asked[answer.read]
		switch {
		case asked == nil || asked.done:
			w.failf(p, "read %d has an answer that nobody waits for", answer.read)
			return false
		case !answer.refused && answer.index < asked.minIndex:
			w.failf(p, "read %d gets index %d, and %d was committed when it was asked for",
				answer.read, answer.index, asked.minIndex)
		}
		asked.done, asked.refused, asked.index = true, answer.refused, answer.index
		w.tracef("        read %d: %d refused %v\n", answer.read, answer.index, answer.refused)
	}
	return true
}

// matchTheirReads checks that each answer of the reference matches one of ours. There are four
// exceptions:
//   - The reference answers a read a second time, or answers one from before a restart.
//   - Our core has refused a read that the reference answers later.
//   - As a sole voter, our core waits for a commit in its term, while the reference answers
//     immediately.
//   - The reference counts the answer of a follower that was removed and added again.
func (w *simulation) matchTheirReads(p *pair) {
	for _, answer := range p.out[sideTheirs].readResults {
		asked := p.asked[answer.read]
		if asked == nil || asked.theirsDone { // asked is nil for a read from before a restart.
			w.countDeparture(depReadTwice)
			continue
		}

		asked.theirsDone, asked.theirsIndex = true, answer.index
		w.tracef("        read %d: reference %d\n", answer.read, answer.index)
		switch {
		case asked.refused:
			w.countDeparture(depReadRefused)
		case soleVoter(&p.now) && (!asked.done || asked.index != answer.index):
			w.countDeparture(depReadSoleVoter)
		case asked.done && asked.index != answer.index:
			w.failf(p, "read %d got index %d, from the reference %d", answer.read, asked.index, answer.index)
		case !asked.done && p.mayHaveForgottenAnswer(answer.read):
			w.countDeparture(depAnswerForgotten)
		case !asked.done:
			w.failf(p, "read %d is answered by the reference with %d, by ours not yet", answer.read, answer.index)
		}
	}
}

// matchOurReads checks that each of our answers matches one of the reference.
func (w *simulation) matchOurReads(p *pair, stim *stimulus) {
	for _, answer := range p.out[sideOurs].readResults {
		asked := p.asked[answer.read]
		switch {
		case answer.refused:
			w.countDeparture(depReadRefused)
		case !asked.theirsDone:
			w.explainEarlyRead(p, stim, answer)
		case asked.theirsIndex != answer.index && !soleVoter(&p.now):
			w.failf(p, "read %d gets index %d, from the reference %d", answer.read, answer.index, asked.theirsIndex)
		}
	}
}

// explainEarlyRead judges a read that our core has answered before the reference. That is allowed
// if the voters have just changed, if the answer comes from a leader that has been removed
// meanwhile, or if several reads have shared a round.
func (w *simulation) explainEarlyRead(p *pair, stim *stimulus, answer readResult) {
	switch {
	case !p.now.sameVoters(&p.before):
		w.countDeparture(depReadAtChange)
	case stim.kind == doDeliver && !p.now.members().has(stim.m.from):
		w.countDeparture(depReadOfRemoved)
	case w.readsSharedRound(p):
		w.countDeparture(depRoundsBatched)
	default:
		w.failf(p, "read %d is answered by ours with %d, by the reference not yet", answer.read, answer.index)
	}
}

// readsSharedRound reports whether p's leader has let several reads share a heartbeat round in this
// term. The reference's first heartbeat then confirms only one of these reads, while ours confirms
// all.
func (w *simulation) readsSharedRound(p *pair) bool {
	if p.now.lead == wire.NoNode {
		return false
	}
	list := w.nodes[p.now.lead].rounds[p.now.term]
	for i, m := range list {
		before := roundMapping{}
		if i > 0 {
			before = list[i-1]
		}
		// The list has an item for each round of heartbeats that our leader has begun. The
		// reference begins a round for each read, and position is how many reads it had counted at
		// that time. So if position has risen by more than one since the previous item, several
		// reads share our round.
		if m.position > before.position+1 {
			return true
		}
	}
	return false
}

// panicLocation returns the first few frames of a panic's stack that lie in either Raft
// implementation.
func panicLocation() string {
	lines := strings.Split(string(debug.Stack()), "\n")
	var out strings.Builder
	shown := 0
	for _, l := range lines {
		if strings.Contains(l, "raft") &&
			strings.HasPrefix(l, "\t") &&
			!strings.Contains(l, "rafttest/diff") &&
			shown < 6 {
			out.WriteString("\n    at " + strings.TrimSpace(l))
			shown++
		}
	}
	return out.String()
}
