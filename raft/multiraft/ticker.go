package multiraft

import (
	"math/rand/v2"

	"flotilla/internal/util/syncutil"
	"flotilla/internal/util/ticks"
	"flotilla/raft"
	"flotilla/raft/wire"
)

// While all is well, the nodes tick at the same instants. Their heartbeats then arrive together,
// which saves them most wake-ups (package ticks). But election timeouts are drawn in whole ticks.
// One time in ten, two followers would draw the same one, campaign at the same instant and split
// the vote. So a node that expects an election moves its ticks to a random phase, which means that
// it shifts them by a random fraction of a tick.

// randomPhaseElections is how long the node keeps the random phase after the last sign of an
// election, in election timeouts. Three are enough, because even a replica that is unfit to lead,
// and therefore waits longer than the others, campaigns within three.
const randomPhaseElections = 3

// runTicker is the one ticker of the engine.
func (e *Engine) runTicker() {
	ticker := ticks.NewTicker(e.cfg.Heartbeat)
	defer ticker.Stop()
	phases := rand.New(rand.NewPCG(e.beacons.bootID, uint64(e.cfg.Self)))
	for {
		select {
		case <-e.done:
			return
		case <-e.electing:
			// Shift the ticks by a random fraction of a heartbeat, for the given number of ticks.
			ticker.Jitter(randomPhaseElections*e.cfg.electionTicks(), phases.Float64())
		case <-ticker.C:
			// Schedule the next tick.
			ticker.Advance()
			e.tick()
			// Wake everybody who waits for this tick, and give later waiters a fresh channel.
			fresh := make(chan struct{})
			current := e.nextTick.Swap(&fresh)
			close(*current)
			e.watchMachines()
			e.watchSlowness()
		}
	}
}

// tick sends the beacons, passes a tick to every worker, and has the log writer retry if the disk
// was full.
func (e *Engine) tick() {
	e.ticks.Add(1)
	e.foreground.tick()
	e.beacons.tick()
	// Wake the worker of group 0 last, because Go first runs the goroutine that was woken last. The
	// heartbeats of group 0 then usually reach QUIC in time to go into the same datagrams as the
	// beacons, the messages that this node has just sent to each peer.
	last := e.workerOf(wire.MetadataGroup)
	for _, w := range e.workers {
		if w != last {
			w.inbox.tick()
		}
	}
	last.inbox.tick()
	if e.full.Load() {
		e.log.notify()
	}
}

// expectElection moves this node's ticks to a random phase, away from those of the other nodes. Any
// goroutine may call it.
func (e *Engine) expectElection() { syncutil.Notify(e.electing) }

// expectElectionIfLeaderless calls expectElection if g has no leader, or misses its leader's
// heartbeats. It runs at each tick of g. A sleeping group has no ticks; for it, the beacons between
// the nodes notice the loss of a leader and call expectElection.
func (g *group) expectElectionIfLeaderless() {
	if v := g.view.Load(); v.role != raft.Leader && (v.leader == wire.NoNode || g.core.MissesLeader()) {
		g.e.expectElection()
	}
}
