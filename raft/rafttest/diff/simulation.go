package main

import (
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// simulation plays one random sequence of inputs and faults to a cluster in which each node (a
// pair) runs twice: with our Raft core, and with the reference, etcd's raft. These are the node's
// two sides, or halves.
//
// For example, in a step that delivers a vote request, act gives the request to both sides of its
// receiver. finishStep then compares their states and their replies. The reply of only one side,
// plan.carrier, goes onto the network, so both sides of the next receiver again get equal input. A
// message that only one side has sent is kept as unmatched, since the other may send it later.
//
// A difference fails the run, unless departures.go lists it as intended. Such a departure is
// counted, and the align functions bring the reference into our core's state where needed.
//
// A write to a node's disk stays pending until sync makes it durable. A crash loses the pending
// writes.
type simulation struct {
	seed uint64
	plan plan
	rng  *rand.Rand

	nodes   [maxNodes + 1]*pair // by id, from 1 to plan.nodes
	network []inFlightMessage
	blocked [maxNodes + 1]nodeSet // if blocked[a] contains b, no message gets from a to b
	safety  [2]*safety

	steps int // the number of steps so far
	// total holds the statistics of the run, such as the count of each departure.
	total *total
	// reads and proposals count the reads and the proposals so far, which gives each a unique
	// number.
	reads     uint64
	proposals uint64
	maxCommit wire.Index // highest commit index anywhere
	trace     io.Writer  // nil for none
	failure   error
	action    string // the present action, for traces
}

type inFlightMessage struct {
	message
	commit wire.Index // the sender's commit index, which our heartbeat replies carry
}

// stimulus is the input that both halves of a node were given in one step.
type stimulus struct {
	kind kind
	m    *message    // set for doDeliver
	read uint64      // set for doRead
	peer wire.NodeID // set for doUnreachable
}

func newSimulation(seed uint64, total *total, trace io.Writer) *simulation {
	rng := rand.New(rand.NewPCG(seed, 0x6469666665726e63))
	w := &simulation{seed: seed, rng: rng, plan: drawPlan(rng), total: total, trace: trace}
	w.safety = [2]*safety{newSafety(), newSafety()}
	initial := wire.Membership{}
	for n := range w.plan.voters {
		initial.Voters = append(initial.Voters, wire.NodeID(n+1))
	}
	for n := range w.plan.nodes {
		id := wire.NodeID(n + 1)
		p := w.newPair(id, initial, seed*1000+uint64(id)*100)
		w.nodes[id] = p
		w.start(p)
	}
	return w
}

// pairs returns the nodes of the cluster.
func (w *simulation) pairs() []*pair { return w.nodes[1 : w.plan.nodes+1] }

func (w *simulation) countDeparture(d departure) {
	w.total.counts[d]++
	w.tracef("        (%s)\n", departures[d].id)
}

func (w *simulation) tracef(format string, args ...any) {
	if w.trace != nil {
		fmt.Fprintf(w.trace, format, args...)
	}
}

// failf makes the run fail with a message about node p, unless it has failed already.
func (w *simulation) failf(p *pair, format string, args ...any) {
	if w.failure != nil {
		return
	}
	what := fmt.Sprintf(format, args...)
	w.failure = fmt.Errorf("seed %d, step %d, node %d: %s: %s\n%s  replay: go run . -seed %d -v",
		w.seed, w.steps, p.id, w.action, what, p.report(), w.seed)
}

// report describes the state, the log and the unmatched messages of both halves of p.
func (p *pair) report() string {
	defer func() { _ = recover() }() // a core that broke an invariant may not even answer Status
	const half = "  %-9s %s\n            log %s%s\n"
	ours := fmt.Sprintf(half, "ours",
		new(p.ours.state()), tail(p.ours.log), unmatchedString(p.unmatched[sideOurs]))
	theirs := fmt.Sprintf(half, "reference",
		new(p.theirs.state()), tail(p.theirs.log), unmatchedString(p.unmatched[sideTheirs]))
	return ours + theirs
}

func unmatchedString(list []unmatchedMessage) string {
	var s strings.Builder
	for i := range list {
		s.WriteString("\n            only here: " + list[i].String())
	}
	return s.String()
}

// tail describes the last entries of a log.
func tail(log []wire.Entry) string {
	const shown = 8
	return fmt.Sprintf("%d entries, the last %s", len(log), entriesString(log[max(0, len(log)-shown):]))
}

// finishStep completes a step. It collects the output of both halves of p, compares them, and puts
// the carrier's messages on the network.
func (w *simulation) finishStep(p *pair, stim *stimulus) {
	w.steps++
	p.currentStep = w.steps
	p.before = p.now
	p.ours.drain(w.steps, &p.out[sideOurs])
	p.theirs.drain(w.steps, &p.out[sideTheirs])
	p.now = p.ours.state()
	// Where our core differs on purpose (a departure), bring the reference into the same state.
	w.alignState(p, stim)
	w.alignLeave(p)
	// For the statistics, count a leader that has just entered a joint configuration. Only a joint
	// configuration has outgoing voters.
	if leads(&p.now) && p.now.outgoing != 0 && p.before.outgoing == 0 {
		w.total.joints++
	}

	// The two sides number reads and their confirmations differently. Translate those numbers into
	// a common form, and then compare.
	w.translateReadIDs(p, stim)
	p.recordRounds()
	p.recordRemovals(w.reads)
	w.fillRounds(p)
	w.compareState(p)
	w.compareMessages(p, stim)
	w.compareReads(p, stim)
	w.checkSafety(p)
	w.alignClock(p, stim)
	w.maxCommit = max(w.maxCommit, p.now.commit)
	w.post(p)
	if w.trace != nil {
		w.tracef("      %d: %s, log to %d, writes %d/%d\n",
			p.id, p.now.String(), len(p.ours.log), len(p.ours.pending), len(p.theirs.pending))
	}
	p.out[sideOurs].reset()
	p.out[sideTheirs].reset()
}

// translateReadIDs rewrites the read numbers in our core's outgoing messages. Our core numbers its
// reads itself, but the messages are compared by the number that the schedule has given the read
// (stim.read). The node that asks for a read index records the mapping: p.readIDByContext leads
// from the core's number to the schedule's, and p.contextByReadID back.
func (w *simulation) translateReadIDs(p *pair, stim *stimulus) {
	for i := range p.out[sideOurs].messages {
		switch m := &p.out[sideOurs].messages[i]; m.typ {
		case wire.MsgReadIndex:
			if stim.kind != doRead {
				w.failf(p, "a question for a read index without a read: %s", m)
			}
			p.readIDByContext[m.read], p.contextByReadID[stim.read] = stim.read, m.read
			m.read = stim.read
		case wire.MsgReadIndexReply:
			m.read = w.nodes[m.to].readIDByContext[m.read]
		}
	}
}

// fillRounds completes the heartbeats and heartbeat replies that p sends. A leader confirms reads
// with heartbeats, which it numbers for that purpose. Our core's number is called a round, and the
// reference's a position. A message comes with only the number of the side that sent it. fillRounds
// adds the other number, from a mapping that the leader's pair keeps.
func (w *simulation) fillRounds(p *pair) {
	for side := range p.out {
		for i := range p.out[side].messages {
			m := &p.out[side].messages[i]
			leader := p
			switch m.typ {
			case wire.MsgHeartbeat:
				// The sender, p, is the leader.
			case wire.MsgHeartbeatReply:
				leader = w.nodes[m.to]
			default:
				continue
			}
			if side == sideOurs {
				m.position = leader.position(m.term, m.round)
			} else {
				m.round = leader.round(m.term, m.position)
			}
		}
	}
}

// post puts the carrier's messages on the network. If more than maxInFlight are then under way, the
// oldest are lost.
func (w *simulation) post(p *pair) {
	for _, m := range p.out[w.plan.carrier].messages {
		w.tracef("        says %s\n", &m)
		w.network = append(w.network, inFlightMessage{message: m, commit: p.now.commit})
	}
	if over := len(w.network) - maxInFlight; over > 0 {
		for i := range w.network[:over] {
			w.reportSnapshotLost(&w.network[i].message)
		}
		w.network = slices.Delete(w.network, 0, over)
	}
}

// checkSafety checks Raft's invariants for each half of p separately.
func (w *simulation) checkSafety(p *pair) {
	theirs := p.theirs.state()
	for side, s := range [2]*state{&p.now, &theirs} {
		l := &p.ours.replicaLog
		if side == sideTheirs {
			l = &p.theirs.replicaLog
		}
		err := w.safety[side].observe(p.id, p.incarnation, s, l)
		for i := range p.out[side].messages {
			if err == nil {
				err = w.safety[side].checkMessage(&p.out[side].messages[i], l)
			}
		}
		if err != nil {
			w.failf(p, "%s: %v", sideNames[side], err)
		}
	}
}

// sync makes up to maxWrites of p's pending writes durable, oldest first. If maxWrites is
// allWrites, it continues until none is pending, which includes the writes that the earlier ones
// cause.
func (w *simulation) sync(p *pair, maxWrites int) {
	for ; maxWrites != 0 && p.alive && p.pending() && w.failure == nil; maxWrites-- {
		// The oldest pending write is identified by the step that made it. Each write becomes
		// durable in a step of its own. Otherwise the sides would differ: the reference moves its
		// commit index after every write, but our core only once for all writes that are reported
		// durable together.
		stepNum := p.oldestWriteStep()
		w.tracef("%5d sync %d to the write of step %d\n", w.steps, p.id, stepNum)
		w.guard(p, func() {
			p.ours.sync(stepNum)
			p.theirs.sync(stepNum, &p.out[sideTheirs])
			// first is the first index that a log still has. The reference never compacts its log
			// itself, so drop the entries that our core has dropped.
			p.theirs.first = max(p.theirs.first, p.ours.first)
			w.finishStep(p, &stimulus{kind: doSync})
		})
		w.compareDisks(p)
	}
	if !p.pending() {
		p.pendingWriteTicks = 0
	}
}

// allWrites makes sync complete every write.
const allWrites = -1

// compareDisks compares the durable state of the two halves of p: the term, the vote and the length
// of the log.
func (w *simulation) compareDisks(p *pair) {
	a, b := &p.ours.replicaLog, &p.theirs.replicaLog
	if a.hard.Term != b.hard.Term || a.hard.Vote != b.hard.Vote || len(a.durable) != len(b.durable) {
		w.failf(p, "on disk: term %d vote %d last %d, reference term %d vote %d last %d",
			a.hard.Term, a.hard.Vote, len(a.durable), b.hard.Term, b.hard.Vote, len(b.durable))
	}
}

// guard runs f, and turns a panic of either side into a failure of the run.
func (w *simulation) guard(p *pair, f func()) {
	defer func() {
		if r := recover(); r != nil {
			w.failf(p, "panic: %v%s", r, panicLocation())
		}
	}()
	f()
}

// must panics if err, an error from either side, is not nil. guard turns the panic into a failure
// of the run.
func must(err error) {
	if err != nil {
		panic(err)
	}
}

// act runs one step on p: f gives the stimulus to both halves, and finishStep compares the results.
// Then, with the probability plan.syncChance, all of p's pending writes become durable.
func (w *simulation) act(p *pair, stim *stimulus, f func()) {
	if w.failure != nil || !p.alive {
		return
	}
	w.guard(p, func() {
		f()
		w.finishStep(p, stim)
	})
	if w.plan.syncAlways() || w.rng.Float64() < w.plan.syncChance {
		w.sync(p, allWrites)
	}
}

// crash stops p, which loses its pending writes. The other side can never match p's unmatched
// messages any more, so each is counted as a departure.
func (w *simulation) crash(p *pair) {
	w.tracef("%5d crash %d\n", w.steps, p.id)
	for side := range p.unmatched {
		for range p.unmatched[side] {
			w.countDeparture(depLostWithCrash)
		}
	}
	p.alive = false
	p.ours.crash()
	p.theirs.crash()
}

// restart starts p again.
func (w *simulation) restart(p *pair) {
	p.alive = true
	p.incarnation++
	p.resetVolatile()
	w.describe("restart %d", p.id)
	w.start(p)
}

// start creates both halves of p from their disks. Both begin with the commit index that our core
// has on disk.
func (w *simulation) start(p *pair) {
	w.guard(p, func() {
		p.ours.start()
		p.now = p.ours.state()
		p.theirs.start(p.now.commit)
		applied := [2]wire.Index{p.ours.applied, p.theirs.applied}
		for side, hard := range [2]wire.HardState{p.ours.hard, p.theirs.hard} {
			err := w.safety[side].restarted(p.id, hard, applied[side])
			if err != nil {
				w.failf(p, "%s: %v", sideNames[side], err)
			}
		}
		w.finishStep(p, &stimulus{kind: doRestart})
	})
}

// leader returns the running leader of the highest term, nil if there is none.
func (w *simulation) leader() *pair {
	var best *pair
	for _, p := range w.pairs() {
		if p.alive && p.now.role == raft.Leader && (best == nil || p.now.term > best.now.term) {
			best = p
		}
	}
	return best
}
