package multiraft

import (
	"sync/atomic"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// This file detects three kinds of trouble with the Raft log on disk, which all groups of a
// node share:
//   - The log hangs (is stalled) if a worker has waited an election timeout for a write.
//   - The log is slow if writes complete, but keep taking too long (watchSlowness).
//   - The log has halted if a write has failed with an unknown outcome (Engine.halt). That is
//     permanent.
//
// In each case the node tries to pass its leaderships to other nodes. e.emit reports each change as
// an event.

// watchDisk detects that the log hangs. Each worker calls it at each tick. When the log begins to
// hang, watchDisk hands over the leadership of this worker's groups. A leader with a pending write
// would step down anyway, but the hand-over also moves the idle groups, before a request needs
// them.
func (w *worker) watchDisk() {
	// Record the current tick, which shows the engine's health checks that the worker is running.
	w.lastTick.Store(w.e.ticks.Load())
	// stallTicks counts the ticks for which the worker has been waiting for a write. outstanding is
	// the number of its batches of log updates that are not durable yet. stallTicks is also reset
	// by worker.step, whenever one of them becomes durable.
	w.stallTicks++
	if w.outstanding == 0 {
		w.stallTicks = 0
	}

	hangs := w.stallTicks >= w.e.cfg.electionTicks()
	switch {
	case hangs && !w.stalled:
		w.e.stats.stalls.Add(1)
		led := w.handOver()
		w.e.emit(DiskStalled{Led: led})
	case !hangs && w.stalled:
		w.e.emit(DiskRecovered{})
	}

	w.stalled = hangs
	// If the disk has become full, wake the sleeping leaders, so that they hand over too.
	w.handleFullLog()
	if w.draining {
		// The node is shutting down. Try the hand-over again, because a follower may have caught up
		// since the last try.
		w.handOver()
	}
}

// halt stops all groups after a write to the log whose outcome is unknown. What is in memory and
// what is on disk may differ now, so no replica on this node may vote, acknowledge or lead any
// more. The log writer calls it.
func (e *Engine) halt(err error) {
	if e.halted.Swap(true) {
		return
	}
	e.failure.Store(&err)
	for _, w := range e.workers {
		w.inbox.enqueueTask(func(w *worker) { w.halt() })
	}
	close(e.failedCh)
	// LogFenced is the event for a halted log.
	e.emit(LogFenced{Err: err})
}

// halt takes the groups of one worker out of service. Each leader first asks a follower to
// take over.
func (w *worker) halt() {
	for _, g := range w.groups {
		w.sendTimeoutNow(g)
		g.deactivate(g.haltedError())
	}
	w.halted = true
	w.batch.reset()
}

// sendTimeoutNow asks the best follower to start an election immediately, if this node leads g. It
// does so even if that follower lags. This is safe with a halted log, because MsgTimeoutNow claims
// nothing about the log.
func (w *worker) sendTimeoutNow(g *group) {
	v := g.view.Load()
	if g.core == nil || v.role != raft.Leader {
		return
	}
	defer w.quarantineOnPanic(g)
	if to := successor(g.core); to != wire.NoNode {
		w.out.add(wire.Message{
			Type:  wire.MsgTimeoutNow,
			Group: g.id,
			From:  w.e.cfg.Self,
			To:    to,
			Term:  v.term,
		})
	}
}

// Failed returns a channel that is closed when the log has halted. The node must then be restarted.
func (e *Engine) Failed() <-chan struct{} { return e.failedCh }

// Err returns why the log has halted, or nil if it has not.
func (e *Engine) Err() error {
	if err := e.failure.Load(); err != nil {
		return *err
	}
	return nil
}

// A score decides whether the log counts as slow. A write is slow if it takes longer than an
// election timeout divided by slowWriteDivisor, and longer than a tick. Each tick that finds a slow
// write in progress adds slowWeight to the score, and a tick without one subtracts 1. The log
// becomes slow when the score reaches the number of ticks in slowElections election timeouts. It
// stays slow until the score is back at zero.
//
// With the default timeouts, a series of writes that take 700 ms each makes the log slow in about
// three seconds. It stays so for eight seconds after the last slow write. A single write never
// makes the log slow, because it stops adding to the score after an election timeout, when it
// counts as a hang.
const (
	slowWriteDivisor = 5
	slowWeight       = 4
	slowElections    = 8
)

// logSlowness holds the score described above, and whether the log counts as slow.
type logSlowness struct {
	score int // only the ticker's goroutine uses it
	slow  atomic.Bool
}

// watchSlowness updates the score, once per tick.
func (e *Engine) watchSlowness() {
	slowness := &e.slowness
	limit := slowElections * e.cfg.electionTicks()
	switch {
	case e.log.overdueError(e.cfg.ElectionTimeout) != nil:
		// A hang is not slowness, and leaves the score as it is.
	case e.log.overdueError(max(e.cfg.ElectionTimeout/slowWriteDivisor, e.cfg.Heartbeat)) != nil:
		slowness.score = min(slowness.score+slowWeight, limit)
	default:
		slowness.score = max(slowness.score-1, 0)
	}
	switch {
	case slowness.score == limit && !slowness.slow.Swap(true):
		// Swap returns the old value, so each event is emitted only at the change.
		e.emit(DiskSlow{})
	case slowness.score == 0 && slowness.slow.Swap(false):
		e.emit(DiskRecovered{})
	}
}

// probeSlowDisk keeps a slow log busy, so that its speed is still measured. Whenever no write is in
// progress, it has group 0 store its commit index again, which is a harmless write.
//
// A slow node hands over its leaderships, and may then have nothing to write. Without the probe its
// disk would seem fast. The node would get its leaderships back, be slow at their first writes, and
// hand them over again.
func (w *worker) probeSlowDisk(g *group) {
	if g.id == wire.MetadataGroup && g.localCondition() == Slow && !w.e.log.inStoreCall.Load() {
		g.core.StoreCommit()
	}
}

// DiskSlow reports whether the log is persistently slow. The Condition of every replica here is
// then Slow or worse.
func (e *Engine) DiskSlow() bool { return e.slowness.slow.Load() }
