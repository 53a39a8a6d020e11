package multiraft

import (
	"time"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// If thousands of groups wake on a node that lacks the processor for their heartbeats, answers come
// too late, leaders step down, and the elections keep the groups awake. So an overloaded worker
// lets its groups' time pass more slowly until they sleep.
const (
	// minOverloadGroups is how many groups a worker must be ticking before their ticks can be what
	// overloads it.
	minOverloadGroups = 256
	// overloadElections is for how many election timeouts one slow turn marks a worker as
	// overloaded.
	overloadElections = 3
	// maxSlowdown bounds the factor by which an overloaded worker's timeouts grow.
	maxSlowdown = 3
)

// overload decides which ticks a worker withholds from its groups.
type overload struct {
	left    int // how many more ticks the worker counts as overloaded
	skipped int // how many ticks in a row were withheld
}

// recordTurn records a turn of duration d.
func (o *overload) recordTurn(cfg *Config, d time.Duration) {
	if d > cfg.Heartbeat {
		o.left = overloadElections * cfg.electionTicks()
	}
}

// skips reports whether to withhold this tick from a worker that is ticking the given number of
// groups. The slowdown is bounded, so that a follower whose time is not slowed still gets three
// heartbeats per election timeout.
func (o *overload) skips(cfg *Config, ticking int) bool {
	o.left = max(o.left-1, 0)
	overloaded := o.left != 0 && ticking >= minOverloadGroups
	// Withholding n ticks in a row slows time by a factor of n+1.
	if !overloaded || o.skipped+1 >= min(maxSlowdown, cfg.electionTicks()/3) {
		o.skipped = 0
		return false
	}
	o.skipped++
	return true
}

// tickLeaderlessMetadata gives group 0 a withheld tick if it has no leader to lose, because
// readiness waits for its election. A candidate keeps the longer time for its votes.
func (w *worker) tickLeaderlessMetadata() {
	g := w.e.lookup(wire.MetadataGroup)
	if g == nil || g.w != w || g.core == nil || !g.sleep.ticking {
		return
	}
	if v := g.view.Load(); v.leader == wire.NoNode && v.role != raft.Candidate {
		w.tickGroup(g)
	}
}
