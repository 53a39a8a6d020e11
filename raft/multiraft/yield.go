package multiraft

import (
	"math/bits"
	"sync/atomic"
	"time"

	"flotilla/raft/wire"
)

// foregroundLoad is what background work needs to know of the node's more urgent work.
type foregroundLoad struct {
	// a data group has had a command or a linearizable read during this tick
	seen        atomic.Bool
	history     atomic.Uint32 // seen for the last 16 ticks, a bit each; written by the ticker
	urgentUntil atomic.Int64  // the tick until which a transfer from or to this node is urgent
	// nanoseconds that a commit takes on this disk when nothing is in its way; written by the
	// log writer
	usualCommit atomic.Int64
}

// recordRequest records a client's request to g.
func (d *foregroundLoad) recordRequest(g *group) {
	if g.id != wire.MetadataGroup && !d.seen.Load() {
		d.seen.Store(true)
	}
}

func (d *foregroundLoad) tick() {
	d.history.Store(uint32(uint16(d.history.Load()<<1) | uint16(oneIf(d.seen.Swap(false)))))
}

// committed learns from a commit's time. The estimate falls fast and rises slowly, so it stays near
// the quicker commits.
func (d *foregroundLoad) committed(took time.Duration) {
	usual := time.Duration(d.usualCommit.Load())
	switch {
	case usual == 0:
		usual = took
	case took < usual:
		usual -= (usual - took) / 4
	default:
		usual += min(took-usual, usual) / 32
	}
	d.usualCommit.Store(int64(max(usual, minLateCommit/lateFactor)))
}

// Busy reports whether the current log commit is late for this disk. Background disk work should
// slow down then.
func (e *Engine) Busy() bool {
	since := e.log.since.Load()
	return since != 0 &&
		e.cfg.Now().UnixNano()-since > max(int64(minLateCommit), lateFactor*e.foreground.usualCommit.Load())
}

// Yielding reports whether transfers of snapshots should yield to clients. They should while
// requests keep coming, unless a transfer from or to this node is urgent: it would be wasted if the
// leader's log moved past the snapshot.
func (e *Engine) Yielding() bool {
	return bits.OnesCount32(e.foreground.history.Load()) > 1 && e.ticks.Load() >= e.foreground.urgentUntil.Load()
}

// markUrgent records that a transfer is urgent. Each heartbeat to its receiver repeats that.
func (e *Engine) markUrgent() {
	e.foreground.urgentUntil.Store(e.ticks.Load() + int64(e.cfg.electionTicks()))
}

// urgentFrom returns the total of the log from which a transfer of the snapshot at index to a node
// is urgent. A transfer that takes the place of another has no more time than that one had.
func (w *worker) urgentFrom(s *snapshots, to wire.NodeID, index wire.Index) int64 {
	for _, x := range s.sends {
		if x.to == to {
			return x.urgentFrom
		}
	}
	return s.log.total + max(w.keptForFollowers(s)-s.log.after(index), 0)/urgentShare
}

// isUrgent reports whether the log has grown so much that a transfer to that node is urgent.
func (s *snapshots) isUrgent(to wire.NodeID) bool {
	for _, x := range s.sends {
		if x.to == to && s.log.total > x.urgentFrom {
			return true
		}
	}
	return false
}
