package main

import (
	"runtime/debug"
	"strings"

	"flotilla/raft/wire"
)

// compareState fails the run unless our core and the reference (etcd's raft), the two halves of p,
// have the same state and log after a step. p.before and p.now are our core's state before and
// after the step. A departure is an intended difference, which is counted and tolerated.
func (w *simulation) compareState(p *pair) {
	theirs := p.theirs.state()
	ours := p.now
	// While a write is pending, one side may have applied more than the other. Leave the applied
	// index and the membership out of the comparison until then.
	if p.pending() && ours.applied != theirs.applied {
		w.countDeparture(depAppliedLater)
		theirs.applied = ours.applied
		theirs.voters = ours.voters
		theirs.learners = ours.learners
		theirs.outgoing = ours.outgoing
		theirs.demoted = ours.demoted
	}

	// Next indexes may differ, so they are not compared. Only record for which followers they
	// agreed before this step, since both sides must then send those followers the same entries.
	p.inStep = [maxNodes + 1]bool{}
	for n, next := range p.before.next {
		p.inStep[n] = next != 0 && next == p.theirNext[n]
	}

	p.theirNext = theirs.next
	theirs.next = ours.next
	if ours != theirs {
		w.failf(p, "states differ")
		return
	}
	w.compareLogs(p)
	w.verify(p)
}

// compareLogs compares what was written to either log since the last step.
func (w *simulation) compareLogs(p *pair) {
	ours, theirs := p.ours.log, p.theirs.log
	if len(ours) != len(theirs) {
		w.failf(p, "logs end at %d and %d", len(ours), len(theirs))
		return
	}

	// low is the lowest index that either side has written. 0 means that a side has written
	// nothing.
	low := p.ours.firstChanged
	if low == 0 || p.theirs.firstChanged != 0 && p.theirs.firstChanged < low {
		low = p.theirs.firstChanged
	}
	if low == 0 {
		return
	}

	for i := low - 1; int(i) < len(ours); i++ {
		if !sameEntry(ours[i], theirs[i]) {
			w.failf(p, "logs differ at %d: %s, %s", i+1, entriesString(ours[i:i+1]), entriesString(theirs[i:i+1]))
			return
		}
	}
}

// verify updates p.verified, the index up to which p's log is known to equal its leader's. A new
// role, term or leader voids that knowledge, and the record of reads with it. Committed entries
// always count as verified.
func (w *simulation) verify(p *pair) {
	if p.now.role != p.before.role || p.now.term != p.before.term || p.now.lead != p.before.lead {
		p.verified = 0
		p.readIndex = 0
		p.answered = [maxNodes + 1]uint64{}
	}
	p.verified = max(p.verified, p.before.commit)
}

// verifyAppend raises p.verified to the end of append m, if p has accepted it from its leader.
func (p *pair) verifyAppend(m *message) {
	last := m.index + wire.Index(len(m.entries))
	if m.term != p.now.term || p.now.lead != m.from {
		return
	}
	accepted := m.index <= p.before.commit || termAt(p.ours.log, m.index) == m.logTerm
	if accepted && int(last) <= len(p.ours.log) {
		p.verified = max(p.verified, last)
	}
}

// compareReads checks that the reads which ended in this step ended on both sides with the same
// index, or that a departure (an intended difference) explains why not.
func (w *simulation) compareReads(p *pair, stim *stimulus) {
	// Record our answers. None may be stale.
	for _, answer := range p.out[sideOurs].readResults {
		asked := p.asked[answer.read]
		switch {
		case asked == nil || asked.done:
			w.failf(p, "read %d has an answer that nobody waits for", answer.read)
			return
		case !answer.refused && answer.index < asked.floor:
			w.failf(p, "read %d gets index %d, and %d was committed when it was asked for", answer.read, answer.index, asked.floor)
		}
		asked.done, asked.refused, asked.index = true, answer.refused, answer.index
		w.tracef("        read %d: %d refused %v\n", answer.read, answer.index, answer.refused)
	}

	// Each answer of the reference must match one of ours.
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
		case !asked.done:
			w.failf(p, "read %d is answered by the reference with %d, by ours not yet", answer.read, answer.index)
		}
	}

	// Each of our answers must match one of the reference.
	for _, answer := range p.out[sideOurs].readResults {
		switch asked := p.asked[answer.read]; {
		case answer.refused:
			w.countDeparture(depReadRefused)
		case !asked.theirsDone && !p.now.sameVoters(&p.before):
			w.countDeparture(depReadAtChange)
		case !asked.theirsDone && stim.kind == doDeliver && !(p.now.voting() | p.now.learners).has(stim.m.from):
			w.countDeparture(depReadOfRemoved)
		case !asked.theirsDone && w.batched(p):
			w.countDeparture(depRoundsBatched)
		case !asked.theirsDone:
			w.failf(p, "read %d is answered by ours with %d, by the reference not yet", answer.read, answer.index)
		case asked.theirsIndex != answer.index && !soleVoter(&p.now):
			w.failf(p, "read %d gets index %d, from the reference %d", answer.read, answer.index, asked.theirsIndex)
		}
	}
}

// batched reports whether p's leader has let several reads share a heartbeat round in this term.
// The reference's first heartbeat then confirms only one of these reads, while ours confirms all.
func (w *simulation) batched(p *pair) bool {
	if p.now.lead == wire.NoNode {
		return false
	}
	list := w.nodes[p.now.lead].rounds[p.now.term]
	for i, m := range list {
		before := roundMapping{}
		if i > 0 {
			before = list[i-1]
		}
		// The reference numbers every read (its position), while ours numbers rounds. So a jump of
		// the position within one round shows several reads.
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
