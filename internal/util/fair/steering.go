package fair

import (
	"cmp"
	"sync/atomic"
	"time"
)

// The narrowest window leaves a quiet keyspace its usual latency, and a busy one half of its rate,
// because small batches cost more for each write. So the lanes of writes get a wider one, by a
// target for the time that a busy keyspace's writes take once they are admitted. A neighbour's
// request waits for the same processors, so its delay follows that time. With more busy keyspaces
// or larger values the writes take longer, and the window narrows again. A slow disk must not
// narrow it, so a lane's leeway is added to the target.
//
// Nor must a slow machine, which needs the same batches as a fast one. So unless the target is
// fixed, it follows what a write costs: the time between two writes while the processors are
// saturated. A longer queue makes each write take longer, but does not raise that cost. It lowers
// it, through larger batches, so the target cannot drive itself up.

const (
	// leastWriteTime is the shortest target, unless SetWriteTime fixes one.
	leastWriteTime = 5 * time.Millisecond
	// maxCounted is how many times the target one write may count for. One that hangs says nothing
	// of the processors.
	maxCounted = 2
	// maxTargets bounds how far the cost of a write stretches the target, in two cases:
	//   - A heavy write may take the target times its weight, up to maxTargets times. Its own bytes
	//     take that long, however narrow the window is.
	//   - On a slow machine, a write may take as long as the node needs for a window that is
	//     maxTargets times the narrowest, up to maxTargets times the target.
	maxTargets = 4
	// At each poll, the window goes one part in damping of the way to the size that would meet the
	// target, and widens by at most maxStep. It would swing if it followed each pause of a node.
	damping = 4
	maxStep = 1.15
)

// steering holds the window of the lanes of writes.
type steering struct {
	// fixed is the target of SetWriteTime, or 0. derived is the one that follows from rate, or 0.
	// Both are in nanoseconds.
	fixed, derived atomic.Int64
	// rate is how many writes the saturated node has lately completed in a second, or 0 if that is
	// unknown. It belongs to whoever polls.
	rate float64
	// window is size, rounded. size belongs to whoever polls.
	window atomic.Int64
	size   float64
	// Since the last poll, so many writes of busy keyspaces have ended, and have taken that many
	// nanoseconds together, as note counts them.
	writes, took atomic.Int64
	// allWrites also counts those of quiet keyspaces, which may take most of the processors' time.
	allWrites atomic.Int64
	// refusals counts how often the window had no room since the last poll. While it is always
	// full, that is twice for each write: when it comes, and when another ends.
	refusals atomic.Int64
}

// SetWriteTime sets how long the writes of busy keyspaces should take under contention. A longer
// time gives them a higher rate, and a shorter one gives their neighbours quicker answers. With 0,
// which is the default, the time follows what a write costs on this machine.
func (s *Scheduler) SetWriteTime(target time.Duration) { s.steering.fixed.Store(int64(target)) }

// target returns the time that a small write may take on a fast machine with a fast disk.
func (st *steering) target() int64 { return cmp.Or(st.fixed.Load(), int64(leastWriteTime)) }

// note records a write. One that may take longer than the target counts for that much less.
func (st *steering) note(took time.Duration, weight int64, leeway time.Duration) {
	target := st.target()
	allowed := target*min(weight, maxTargets) + int64(leeway)
	if st.fixed.Load() == 0 {
		// The two do not add up: a window that a slow disk has widened makes large batches already.
		allowed = max(allowed, st.derived.Load())
	}
	counted := min(float64(took)/float64(allowed), maxCounted)
	st.took.Add(int64(counted * float64(target)))
	st.writes.Add(1)
}

// steer changes the window at a poll, which comes the time since after the last. The window is
// never below least. While the processors have time to spare, slow writes have another cause, and
// it stays as it is. It widens only if it was full most of the time. Otherwise it would grow to the
// size of the largest burst, and let that in at once.
func (st *steering) steer(isSaturated bool, since time.Duration, least int64) {
	writes, took, allWrites := st.writes.Swap(0), st.took.Swap(0), st.allWrites.Swap(0)
	wasFull := st.refusals.Swap(0) >= writes
	if !isSaturated || writes == 0 {
		return
	}
	st.derive(float64(max(allWrites, writes))/since.Seconds(), least)

	mean := float64(max(took, 1)) / float64(writes)
	step := min(1+(float64(st.target())/mean-1)/damping, maxStep)
	if step < 1 || wasFull {
		st.resize(min(max(st.size*step, float64(least)), maxWindow))
	}
}

// derive updates the derived target with the rate since the last poll. It averages rates and not
// costs, because one pause of the node would outweigh many usual costs.
func (st *steering) derive(rate float64, least int64) {
	st.rate = cmp.Or(st.rate, rate)
	st.rate += (rate - st.rate) / damping
	cost := time.Duration(float64(time.Second) / st.rate)
	st.derived.Store(int64(min(maxTargets*time.Duration(least)*cost, maxTargets*leastWriteTime)))
}

// forget drops what an earlier contention has shown.
func (st *steering) forget() {
	st.rate = 0
	st.derived.Store(0)
	st.resize(0)
}

func (st *steering) resize(size float64) {
	st.size = size
	st.window.Store(int64(size + 0.5))
}
