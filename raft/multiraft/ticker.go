package multiraft

import (
	"math/rand/v2"

	"flotilla/internal/util/syncutil"
	"flotilla/internal/util/ticks"
	"flotilla/raft"
	"flotilla/raft/wire"
)

// A tick is Raft's unit of time, and lasts one heartbeat interval. One goroutine produces the ticks
// for all groups of a node.
//
// Normally all nodes tick at the same instants (package ticks). Their heartbeats then arrive
// together, so a node wakes up once for all of them. That is bad for elections, because an election
// timeout is a random whole number of ticks. One time in ten, two followers would draw the same
// number, campaign at the same instant and split the vote. So a node that expects an election
// shifts its ticks by a random fraction of a tick for a while. That shift is called the
// random phase.

// randomPhaseElections is how long the node keeps the random phase after the last sign of an
// election, in election timeouts. Three are enough, because every replica campaigns within three
// timeouts. That includes one that waits longer than the others because it is unfit to lead.
const randomPhaseElections = 3

// runTicker produces the engine's ticks until the engine closes.
func (e *Engine) runTicker() {
	ticker := ticks.NewTicker(e.cfg.Heartbeat)
	defer ticker.Stop()
	phases := rand.New(rand.NewPCG(e.beacons.bootID, uint64(e.cfg.Self)))
	for {
		select {
		case <-e.done:
			return
		case <-e.electionExpected:
			// expectElection was called. Shift the ticks by a random fraction of a tick, and keep
			// that shift for randomPhaseElections election timeouts.
			ticker.Jitter(randomPhaseElections*e.cfg.electionTicks(), phases.Float64())
		case <-ticker.C:
			// Schedule the next tick.
			ticker.Advance()
			e.tick()
			// Wake everybody who waits for this tick, and give later waiters a fresh channel.
			fresh := make(chan struct{})
			current := e.nextTick.Swap(&fresh)
			close(*current)
			// Look for state machines that are stuck, and judge whether the log's disk is slow.
			e.watchMachines()
			e.watchSlowness()
		}
	}
}

// tick passes a tick to every worker. It also sends the beacons, which tell each peer that this
// node is alive, and has the log writer retry if the disk was full.
func (e *Engine) tick() {
	e.ticks.Add(1)
	// foreground records in which of the recent ticks there was work for clients.
	e.foreground.tick()
	e.sendSlots.tick()
	e.beacons.tick()
	e.remotes.tick()
	e.claims.expireResults(e.ticks.Load() - int64(keepResultElections*e.cfg.electionTicks()))
	e.admission.letIn() // the node's capacity grows when a machine is found to be stuck
	// Wake the worker of group 0 last, because Go first runs the goroutine that was woken last. The
	// heartbeats of group 0 then usually reach QUIC in time to share their datagrams with the
	// beacons.
	last := e.workerOf(wire.MetadataGroup)
	for _, w := range e.workers {
		if w != last {
			w.inbox.tick()
		}
	}
	last.inbox.tick()
	if e.diskFull.Load() {
		e.log.notify()
	}
}

// expectElection moves this node's ticks to a random phase, away from those of the other nodes. Any
// goroutine may call it.
func (e *Engine) expectElection() { syncutil.Notify(e.electionExpected) }

// expectElectionIfLeaderless calls expectElection if g has no leader, or misses its leader's
// heartbeats. It runs at each tick of g. A sleeping group has no ticks; for it, the beacons between
// the nodes notice the loss of a leader and call expectElection.
func (g *group) expectElectionIfLeaderless() {
	if v := g.view.Load(); v.role != raft.Leader && (v.leader == wire.NoNode || g.core.MissesLeader()) {
		g.e.expectElection()
	}
}
