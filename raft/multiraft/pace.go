package multiraft

import "sync/atomic"

// A log counts as slow when its writes keep taking longer than an election timeout divided by slowShare. Each tick that finds such
// a write adds slowWeight to a score, and any other tick takes one away. The log is slow from a score of slowElections election
// timeouts until the score is back at zero.
//
// With the default timeouts, one write of 700 ms after another makes the log slow in about three seconds, and it stays so for eight
// seconds after the last. A single write never does: beyond an election timeout it counts as a hang.
const (
	slowShare     = 5
	slowWeight    = 4
	slowElections = 8
)

// logPace judges whether the log is persistently slow.
type logPace struct {
	score int // owned by the ticker
	slow  atomic.Bool
}

// watchPace looks at the write under way. The ticker calls it.
func (e *Engine) watchPace() {
	p, limit := &e.pace, slowElections*e.cfg.electionTicks()
	switch {
	case e.log.hangs(e.cfg.ElectionTimeout) != nil:
	case e.log.hangs(max(e.cfg.ElectionTimeout/slowShare, e.cfg.Heartbeat)) != nil:
		p.score = min(p.score+slowWeight, limit)
	default:
		p.score = max(p.score-1, 0)
	}
	switch {
	case p.score == limit && !p.slow.Swap(true):
		e.emit(DiskSlow{})
	case p.score == 0 && p.slow.Swap(false):
		e.emit(DiskRecovered{})
	}
}

// DiskSlow reports whether the log is persistently slow. The replicas here are then Slow at best.
func (e *Engine) DiskSlow() bool { return e.pace.slow.Load() }
