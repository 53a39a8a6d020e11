package multiraft

import (
	"math/bits"
	"sync/atomic"
	"time"

	"flotilla/raft/wire"
)

// foregroundLoad measures the node's work for clients, so that background work such as a snapshot
// transfer can yield to it. It gives two signals:
//
//   - Engine.Busy says that the disk is slow right now. It compares the running time of the log's
//     current commit (one write and sync) with the usual time.
//   - Engine.Yielding says that clients keep sending requests.
//
// A snapshot transfer must not yield forever. While it runs, the leader's log grows, and the leader
// keeps only so much of it for a follower. If it had to drop the entries that follow the snapshot,
// the transfer would be wasted. So a transfer becomes urgent once the log has grown by a certain
// amount (urgentFrom), and transfers then stop yielding at both nodes.
type foregroundLoad struct {
	// seen says that a group other than group 0 has had a command or a linearizable read during
	// this tick.
	seen atomic.Bool
	// history holds the value of seen for each of the last 16 ticks, one bit per tick, with the
	// latest tick in the lowest bit. Only tick writes it.
	history     atomic.Uint32
	urgentUntil atomic.Int64 // the tick until which a transfer from or to this node is urgent
	// usualCommit estimates how many nanoseconds a commit of the log takes on this disk when no
	// other work competes with it. It is 0 before the first commit. Only the log writer changes it.
	usualCommit atomic.Int64
}

// recordRequest records a client's request to g.
func (load *foregroundLoad) recordRequest(g *group) {
	if g.id != wire.MetadataGroup && !load.seen.Load() {
		load.seen.Store(true)
	}
}

// tick shifts seen into history, and clears it.
func (load *foregroundLoad) tick() {
	older := uint16(load.history.Load() << 1)
	latest := uint16(oneIf(load.seen.Swap(false)))
	load.history.Store(uint32(older | latest))
}

// recordCommitTime updates usualCommit with the time that one commit took. The estimate falls fast
// and rises slowly, so it stays near the quicker commits.
func (load *foregroundLoad) recordCommitTime(took time.Duration) {
	usual := time.Duration(load.usualCommit.Load())
	switch {
	case usual == 0:
		usual = took
	case took < usual:
		// Move a quarter of the way down.
		usual -= (usual - took) / 4
	default:
		// Move a 32nd of the way up. One very slow commit counts only as twice the usual time.
		usual += min(took-usual, usual) / 32
	}
	load.usualCommit.Store(int64(max(usual, minUsualCommit)))
}

// outstandingLimit returns how many log batches of one worker may be on their way to this disk.
func (load *foregroundLoad) outstandingLimit() int {
	if time.Duration(load.usualCommit.Load()) > slowCommit {
		return maxOutstandingIfSlow
	}
	return maxOutstandingBatches
}

// Busy reports whether the log commit in progress is late: it has run for more than lateFactor
// times the usual time, and for more than minLateCommit. Background disk work should slow
// down then.
func (e *Engine) Busy() bool {
	since := e.log.since.Load()
	// since is when the commit in progress began, or 0 if there is none.
	if since == 0 {
		return false
	}
	elapsed := e.cfg.Now().UnixNano() - since
	return elapsed > max(int64(minLateCommit), lateFactor*e.foreground.usualCommit.Load())
}

// Yielding reports whether transfers of snapshots should yield to clients. They should while
// requests keep coming, unless a transfer from or to this node is urgent.
func (e *Engine) Yielding() bool {
	// Requests keep coming if more than one of the last 16 ticks had some.
	busyTicks := bits.OnesCount32(e.foreground.history.Load())
	return busyTicks > 1 && e.ticks.Load() >= e.foreground.urgentUntil.Load()
}

// markUrgent records that a snapshot transfer from or to this node is urgent. The mark expires
// after one election timeout. The sending and the receiving node renew it with each heartbeat
// between them, as long as the transfer stays urgent.
func (e *Engine) markUrgent() {
	e.foreground.urgentUntil.Store(e.ticks.Load() + int64(e.cfg.electionTicks()))
}

// urgentFrom decides when sending the snapshot at index to the node "to" becomes urgent. s is the
// snapshot bookkeeping of one group: s.sends lists its transfers in progress, and s.log.total
// counts all bytes ever appended to its log. The result is the value of s.log.total beyond which
// the transfer is urgent.
//
// The headroom is how much the log may grow before the leader drops entries that follow the
// snapshot. The transfer is urgent once 1/urgentShare, a quarter, of the headroom is used. For
// example, if the leader keeps 100 MiB for followers and 20 MiB follow the snapshot already, the
// headroom is 80 MiB. The transfer is then urgent after another 20 MiB.
//
// If a transfer to the same node is in progress already, the new transfer inherits its value.
func (w *worker) urgentFrom(s *snapshots, to wire.NodeID, index wire.Index) int64 {
	for _, transfer := range s.sends {
		if transfer.to == to {
			return transfer.urgentFrom
		}
	}
	headroom := max(w.maxFollowerBytes(s)-s.log.after(index), 0)
	return s.log.total + headroom/urgentShare
}

// isUrgent reports whether the log has grown so much that a transfer to that node is urgent.
func (s *snapshots) isUrgent(to wire.NodeID) bool {
	for _, transfer := range s.sends {
		if transfer.to == to && s.log.total > transfer.urgentFrom {
			return true
		}
	}
	return false
}
