package multiraft

import (
	"math/rand/v2"

	"flotilla/internal/util/syncutil"
	"flotilla/internal/util/ticks"
	"flotilla/raft"
	"flotilla/raft/wire"
)

// While all is well, the nodes tick at the same instants, which saves them most wake-ups (package
// ticks). But election timeouts are drawn in whole ticks. One time in ten, two followers would then
// campaign at the same instant and split the vote. So a node that expects an election moves its
// ticks to a random phase.

// randomPhaseElections is for how many election timeouts that phase outlasts the last sign of an
// election. An unfit replica campaigns within three.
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
			ticker.Jitter(randomPhaseElections*e.cfg.electionTicks(), phases.Float64())
		case <-ticker.C:
			ticker.Advance()
			e.tick()
			close(*e.nextTick.Swap(new(make(chan struct{}))))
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
	// Wake the worker of group 0 last, because Go first runs the goroutine that was woken last. Its
	// heartbeats then usually reach QUIC in time to share the beacons' datagrams.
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

// expectElectionIfLeaderless expects an election if g is awake and has no leader, or misses its
// heartbeats. For sleeping groups the beacons do that.
func (g *group) expectElectionIfLeaderless() {
	if v := g.view.Load(); v.role != raft.Leader && (v.leader == wire.NoNode || g.core.MissesLeader()) {
		g.e.expectElection()
	}
}
