package main

import (
	etcd "go.etcd.io/raft/v3"

	"flotilla/raft"
)

// This program, the harness, runs each simulated node twice on the same steps: with our Raft core,
// and with etcd's raft, which is called the reference. It then compares the two sides.
//
// That works only if both sides campaign at the same tick, but election timeouts are random. Ours
// come from a seed, whereas the reference always draws from the system's entropy. So the harness
// reads our election clock, which is the ticks elapsed and the timeout, and copies it into the
// reference. That also makes a run repeatable. The harness never writes into our core.
//
// The clocks are unexported fields, which the harness reaches by reflection (fields.go) through
// these variables.
var (
	ourElapsed   = fieldOf[raft.Core, int]("elapsed")
	ourTimeout   = fieldOf[raft.Core, int]("electionTimeout")
	theirElapsed = fieldOf[etcd.RawNode, int]("raft", "electionElapsed")
	theirTimeout = fieldOf[etcd.RawNode, int]("raft", "randomizedElectionTimeout")
)

// alignClock makes both sides of the node p campaign at the same tick, by copying our election
// clock to the reference. stim is the step that both have just taken. p.before and p.now are the
// node's state before and after that step.
//
// The elapsed ticks may differ only after the steps that the switch lists. Such an intended
// difference is called a departure, and is counted. Any other difference fails the run.
func (w *simulation) alignClock(p *pair, stim *stimulus) {
	if !p.alive {
		return
	}
	elapsed, theirs := *ourElapsed.in(p.ours.core), theirElapsed.in(p.theirs.node)
	*theirTimeout.in(p.theirs.node) = *ourTimeout.in(p.ours.core)
	// A leader does not campaign, so its clocks need not agree.
	if p.now.role == raft.Leader || *theirs == elapsed {
		return
	}

	before := &p.before
	resetByTick := *theirs == 0 && stim.kind == doTick
	switch {
	case stim.kind == doRestart:
		// After a restart, our core campaigns at its first tick if it is the only voter. The
		// reference would wait for its timeout.
		w.countDeparture(depSoleVoterClock)
	case stim.kind == doCampaign, before.role != p.now.role, p.now.role != raft.Follower, resetByTick:
		// Our clock restarts with every campaign and every change of role, but the reference's does
		// not. So the clocks may differ after a campaign, after a change of role, and while the
		// node is a candidate. They may also differ after a tick that has reset the
		// reference's clock.
		w.countDeparture(depElectionClock)
	default:
		w.failf(p, "our election clock stands at %d, the reference's at %d", elapsed, *theirs)
	}
	*theirs = elapsed
}
