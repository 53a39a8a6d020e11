package multiraft

import (
	"time"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// This file protects a node on which thousands of groups are awake, and which lacks the processor
// time for their heartbeats. Answers then come too late, leaders step down, and the elections keep
// the groups from going back to sleep, so the overload never ends.
//
// A worker gives each of its groups a tick per heartbeat interval. The groups measure all time in
// those ticks. To break the circle, an overloaded worker withholds some ticks. Its groups' time
// then passes more slowly, with fewer heartbeats and longer timeouts, until they sleep.
const (
	// minOverloadGroups is how many awake groups a worker must have before it withholds ticks. With
	// fewer, the ticks are not the cause of its overload.
	minOverloadGroups = 256
	// overloadElections is how long a worker counts as overloaded after one slow turn, in election
	// timeouts.
	overloadElections = 3
	// maxSlowdown bounds the factor by which an overloaded worker's timeouts grow.
	maxSlowdown = 3
)

// overload decides which ticks a worker withholds from its groups.
type overload struct {
	ticksLeft int // how many more ticks the worker counts as overloaded
	skipped   int // how many ticks in a row were withheld
}

// recordTurn records a turn, one pass of the worker through its loop, of duration d. A turn that
// takes longer than a heartbeat marks the worker as overloaded.
func (o *overload) recordTurn(cfg *Config, d time.Duration) {
	if d > cfg.Heartbeat {
		o.ticksLeft = overloadElections * cfg.electionTicks()
	}
}

// withholdsTick is called at each tick, and reports whether to withhold that tick. ticking is the
// number of the worker's groups that are awake.
//
// Time is slowed by a factor of at most maxSlowdown, and at most a third of the number of ticks in
// an election timeout. So a follower on another node, whose time is not slowed, still gets three
// heartbeats per election timeout. For example, with an election timeout of 10 ticks, two of every
// three ticks are withheld. With one of 6 ticks, every second one is.
func (o *overload) withholdsTick(cfg *Config, ticking int) bool {
	o.ticksLeft = max(o.ticksLeft-1, 0)
	overloaded := o.ticksLeft != 0 && ticking >= minOverloadGroups
	// Withholding n ticks in a row slows time by a factor of n+1.
	if !overloaded || o.skipped+1 >= min(maxSlowdown, cfg.electionTicks()/3) {
		o.skipped = 0
		return false
	}
	o.skipped++
	return true
}

// tickLeaderlessMetadata is called for a withheld tick, and gives that tick to group 0 anyway if
// the group has no leader. Slowing it down would protect no leadership. It would only delay the
// election, and the node cannot become ready before that. A candidate is still slowed, so that it
// has more time to collect its votes.
func (w *worker) tickLeaderlessMetadata() {
	g := w.e.lookup(wire.MetadataGroup)
	// Do nothing unless this worker runs group 0, and that is in service and gets ticks.
	if g == nil || g.w != w || g.core == nil || !g.sleep.ticking {
		return
	}
	if v := g.view.Load(); v.leader == wire.NoNode && v.role != raft.Candidate {
		w.tickGroup(g)
	}
}
