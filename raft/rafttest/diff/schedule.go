package main

import (
	"math/rand/v2"
	"slices"

	"flotilla/raft/wire"
)

// maxInFlight bounds the number of messages on the network. Beyond it, the oldest are lost.
const maxInFlight = 128

// plan holds the parameters of a schedule, which is one random sequence of inputs and faults. The
// plan is drawn from the seed before the first step: the size of the cluster and the rates of
// its faults.
//
// simulation.run plays the random actions, and then ends the faults and requires the cluster to
// converge. Each node (a pair) runs both our core and the reference, etcd's raft, on the same
// inputs. The first difference between these two sides sets simulation.failure, which ends the run.
type plan struct {
	nodes, voters int
	carrier       int // the side whose messages the network carries
	steps         int
	// fifo makes the network deliver in order. drop and repeat are the chances that it loses or
	// duplicates a message, and weights says how often each kind of action is chosen.
	fifo         bool
	syncChance   float64 // chance that a node's writes are durable right after a step
	drop, repeat float64
	weights      [kinds]int
}

// syncAlways reports whether every write becomes durable right after its step.
func (p *plan) syncAlways() bool { return p.syncChance >= 1 }

// kind is a kind of action that a schedule can choose, and of the step that results. These are not
// obvious from their names:
//
//   - doSilence lets one to two election timeouts pass without a delivery.
//   - doCut blocks links of the network, and doHeal opens all of them.
//   - doChange proposes a change of the membership.
//   - doUnreachable tells a leader that its messages to a peer could not be sent.
//   - doSync makes some of a node's pending writes durable.
//   - doLag cuts a node off while the others compact the entries that it lacks.
//
// The last constant, kinds, is their number.
type kind int

const (
	doDeliver kind = iota
	doTick
	doTickAll
	doSilence
	doPropose
	doCampaign
	doCrash
	doRestart
	doCut
	doHeal
	doChange
	doTransfer
	doRead
	doUnreachable
	doSync
	doCompact
	doLag
	kinds
)

// defaultWeights holds the default weight of each kind.
var defaultWeights = [kinds]int{
	doDeliver:     300,
	doTick:        20,
	doTickAll:     12,
	doSilence:     2,
	doPropose:     50,
	doCampaign:    8,
	doCrash:       5,
	doRestart:     12,
	doCut:         5,
	doHeal:        8,
	doChange:      24,
	doTransfer:    8,
	doRead:        20,
	doUnreachable: 3,
	doSync:        30,
	doCompact:     6,
	doLag:         5,
}

// drawPlan makes a plan. Rates differ widely between seeds, so that each fault has schedules in
// which it is rare, frequent, or the only one.
func drawPlan(rng *rand.Rand) plan {
	p := plan{
		nodes:      1 + rng.IntN(maxNodes),
		carrier:    rng.IntN(2),
		steps:      60 + rng.IntN(120),
		fifo:       rng.IntN(3) > 0,
		syncChance: 1,
	}
	p.voters = 1 + rng.IntN(p.nodes)
	if rng.IntN(3) > 0 {
		p.nodes = max(p.nodes, 3)
		p.voters = max(p.voters, 3)
	}
	if rng.IntN(2) == 0 {
		p.syncChance = rng.Float64()
	}

	if rng.IntN(2) == 0 {
		p.drop, p.repeat = rng.Float64()*0.3, rng.Float64()*0.2
	}
	p.weights = defaultWeights
	// Make one kind in six four times as frequent, and turn one in six off. Delivery, sync and
	// restart are never turned off, because the cluster would get stuck.
	for k := range p.weights {
		switch rng.IntN(6) {
		case 0:
			p.weights[k] *= 4
		case 1:
			if kind(k) != doDeliver && kind(k) != doSync && kind(k) != doRestart {
				p.weights[k] = 0
			}
		}
	}
	return p
}

// run plays the schedule to its end, or to the first difference.
func (w *simulation) run() {
	// Most schedules begin with an elected leader.
	if w.rng.IntN(4) > 0 {
		w.campaign(w.nodes[1])
		w.quiesce(60, wire.NoNode)
	}
	for i := 0; i < w.plan.steps && w.failure == nil; i++ {
		w.playRandomAction()
	}
	if w.failure == nil {
		w.converge()
	}
}

// playRandomAction draws a kind of action according to the plan's weights, and plays it.
func (w *simulation) playRandomAction() {
	total := 0
	for _, n := range w.plan.weights {
		total += n
	}
	at := w.rng.IntN(total)
	k := kind(0)
	for at >= w.plan.weights[k] {
		at -= w.plan.weights[k]
		k++
	}
	w.play(k)
}

// play plays one action of kind k, on a random node where the action needs one.
func (w *simulation) play(k kind) {
	p := w.anyPair()
	switch k {
	case doDeliver:
		w.transmit()
	case doTick:
		w.tick(p)
	case doTickAll:
		w.tickAll()
	case doSilence:
		for range electionTicks + w.rng.IntN(electionTicks) {
			w.tickAll()
		}
	case doPropose:
		w.propose(w.likelyLeader())
	case doCampaign:
		if p.alive {
			w.campaign(p)
		}
	case doCrash:
		if p.alive {
			w.crash(p)
		}
	case doRestart:
		if !p.alive {
			w.restart(p)
		}
	case doCut:
		w.cut(p)
	case doHeal:
		w.blocked = [maxNodes + 1]nodeSet{}
	case doChange:
		leader := w.likelyLeader()
		w.change(leader, w.drawChanges(leader, p.id))
	case doTransfer:
		w.transfer(w.likelyLeader(), p.id)
	case doRead:
		if w.rng.IntN(2) == 0 {
			p = w.likelyLeader()
		}
		if p.alive {
			w.readIndex(p)
		}
	case doUnreachable:
		if leader := w.likelyLeader(); leader.id != p.id {
			w.unreachable(leader, p.id)
		}
	case doCompact:
		if p.alive {
			w.compact(p)
		}
	case doLag:
		w.lag(p)
	case doSync:
		if p.alive && p.pending() {
			w.action = "sync"
			w.sync(p, 1+w.rng.IntN(3))
		}
	}
}

// drawChanges draws a set of one or more membership changes, beginning with one for node n. Most
// sets are sensible. Some are conditional on the index of the current membership.
func (w *simulation) drawChanges(leader *pair, n wire.NodeID) wire.ChangeSet {
	var set wire.ChangeSet
	for {
		set.Changes = append(set.Changes, wire.Change{Kind: w.drawKind(&leader.now, n), Node: n})
		n = n%wire.NodeID(w.plan.nodes) + 1
		if n == set.Changes[0].Node || w.rng.IntN(3) == 0 {
			break
		}
	}
	if w.rng.IntN(4) == 0 {
		// Make the set valid only if the current membership has the index Base. IntN(4)/3 is 1 in
		// one draw of four, and 0 otherwise. So one in four of these sets gets a wrong index.
		set.SetBase = true
		set.Base = leader.ours.core.Status().Membership.Index + wire.Index(w.rng.IntN(4)/3)
	}
	return set
}

// drawKind draws a change that suits n's role in s, or, one time in eight, any change.
func (w *simulation) drawKind(s *state, n wire.NodeID) wire.ChangeKind {
	kinds := []wire.ChangeKind{wire.ChangeAddLearner, wire.ChangePromote, wire.ChangeRemove, wire.ChangeDemote}
	switch {
	case w.rng.IntN(8) == 0:
		// Keep all kinds, including those that make no sense for n.
	case s.voting().has(n):
		kinds = kinds[2:] // remove or demote
	case s.learners.has(n):
		kinds = kinds[1:3] // promote or remove
	default:
		kinds = kinds[:2] // add as a learner or as a voter
	}
	return kinds[w.rng.IntN(len(kinds))]
}

func (w *simulation) anyPair() *pair { return w.nodes[1+w.rng.IntN(w.plan.nodes)] }

// likelyLeader usually returns the leader, and sometimes a random node.
func (w *simulation) likelyLeader() *pair {
	if p := w.leader(); p != nil && w.rng.IntN(8) > 0 {
		return p
	}
	return w.anyPair()
}

// tickAll lets one tick pass at every running node.
func (w *simulation) tickAll() {
	for _, p := range w.pairs() {
		w.tick(p)
	}
}

// cut either blocks the messages from p to one random node, or cuts p off from all nodes in both
// directions. w.blocked[a] is a bit set of the nodes that get nothing from node a.
func (w *simulation) cut(p *pair) {
	if w.rng.IntN(2) == 0 {
		w.blocked[p.id] |= 1 << w.anyPair().id
		return
	}
	for _, other := range w.pairs() {
		w.blocked[p.id] |= 1 << other.id
		w.blocked[other.id] |= 1 << p.id
	}
}

// transmit takes a message off the network and delivers, loses or repeats it.
func (w *simulation) transmit() {
	if len(w.network) == 0 {
		return
	}
	at := 0
	if !w.plan.fifo {
		at = w.rng.IntN(len(w.network))
	}

	msg := w.network[at]
	if w.rng.Float64() >= w.plan.repeat {
		w.network = slices.Delete(w.network, at, at+1)
	}
	if w.rng.Float64() < w.plan.drop || w.blocked[msg.from].has(msg.to) {
		w.tracef("%5d lost %s\n", w.steps, &msg.message)
		w.reportSnapshotLost(&msg.message)
		return
	}
	w.deliver(msg)
}

// quiesce completes all writes and delivers messages in order, until none is left or it has handled
// limit messages. Messages to the node cutOff are lost; NoNode loses none.
func (w *simulation) quiesce(limit int, cutOff wire.NodeID) {
	for n := 0; n < limit && w.failure == nil; n++ {
		for _, p := range w.pairs() {
			if p.alive && p.pending() {
				w.action = "sync"
				w.sync(p, allWrites)
			}
		}
		if len(w.network) == 0 {
			return
		}
		msg := w.network[0]
		w.network = slices.Delete(w.network, 0, 1)
		if cutOff == msg.to {
			w.reportSnapshotLost(&msg.message)
			continue
		}
		w.deliver(msg)
	}
}

// These limit the last phase of a schedule, in which the cluster must converge. It lasts at most
// maxHealTicks ticks. At most maxQuiesce messages are delivered in one go, and the leader gets a
// proposal every proposeAtTicks ticks.
const (
	maxHealTicks   = 30 * electionTicks
	maxQuiesce     = 2000
	proposeAtTicks = 3
)

// converge ends all faults, and requires the cluster to elect a leader, commit and agree. Only the
// messages of one side, the plan's carrier, are delivered.
func (w *simulation) converge() {
	w.blocked = [maxNodes + 1]nodeSet{}
	for _, p := range w.pairs() {
		if !p.alive {
			w.restart(p)
		}
	}
	if w.convergesInTime() || w.failure != nil {
		return
	}
	// The reference, etcd's raft, can get stuck permanently if only nodes that cannot lead know
	// that a membership change is committed. Our core does not, because its election messages tell
	// the other nodes the commit index. So if the network has carried the reference's messages,
	// count an intended difference (a departure), and try again with our messages.
	if w.plan.carrier == sideTheirs && w.changeNotHeardOf() {
		w.countDeparture(depStuckWithoutAdvice)
		w.plan.carrier = sideOurs
		if w.convergesInTime() || w.failure != nil {
			return
		}
	}
	w.failf(w.nodes[1], "no agreement %d ticks after the world was healed", maxHealTicks)
}

// convergesInTime runs the cluster without faults, and reports whether all members have applied the
// leader's whole log within maxHealTicks.
func (w *simulation) convergesInTime() bool {
	for n := 1; n <= maxHealTicks && w.failure == nil; n++ {
		w.quiesce(maxQuiesce, wire.NoNode)
		if p := w.leader(); p != nil && n%proposeAtTicks == 0 {
			w.snapshot(p)
			w.propose(p)
			w.quiesce(maxQuiesce, wire.NoNode)
			if w.agreed(p) {
				return true
			}
		}
		w.tickAll()
	}
	return false
}

// changeNotHeardOf reports whether some node holds a membership change without knowing that it is
// committed, while another node does know.
func (w *simulation) changeNotHeardOf() bool {
	for _, p := range w.pairs() {
		for _, e := range p.ours.log[p.now.commit:] {
			hasCommitted := func(o *pair) bool {
				return o.now.commit >= e.Index && termAt(o.ours.log, e.Index) == e.Term
			}
			if e.Kind == wire.EntryChange && slices.ContainsFunc(w.pairs(), hasCommitted) {
				return true
			}
		}
	}
	return false
}

// agreed reports whether every member has applied the whole log of p, and p still leads with no
// change of the membership half done (no outgoing voters).
func (w *simulation) agreed(p *pair) bool {
	last := wire.Index(len(p.ours.log))
	for _, n := range append(p.now.voting().list(), p.now.learners.list()...) {
		if w.nodes[n].now.applied != last {
			return false
		}
	}
	return leads(&p.now) && p.now.outgoing == 0
}
