package fair

import (
	"sync/atomic"
	"time"
)

// The narrowest window leaves a quiet keyspace its usual latency, and a busy one half of its rate,
// because small batches cost more for each write. So the lanes of writes get a wider one, by a
// target for the time that a busy keyspace's writes take once they are admitted. A neighbour's
// request waits for the same processors, so its delay follows that time. With more busy keyspaces,
// larger values or a slower machine the writes take longer, and the window narrows again. A slow
// disk must not narrow it, so a lane's leeway is added to the target.

const (
	// DefaultWriteTime is the target, unless SetWriteTime gives another.
	DefaultWriteTime = 5 * time.Millisecond
	// maxCounted is how many times the target one write may count for. One that hangs says nothing
	// of the processors.
	maxCounted = 2
	// A heavy write may take the target times its weight, up to maxTargets times. Its own bytes
	// take that long, however narrow the window is.
	maxTargets = 4
	// At each poll, the window goes one part in damping of the way to the size that would meet the
	// target, and widens by at most maxStep. It would swing if it followed each pause of a node.
	damping = 4
	maxStep = 1.15
)

// steering holds the window of the lanes of writes.
type steering struct {
	target atomic.Int64 // in nanoseconds
	// window is size, rounded. size belongs to whoever polls.
	window atomic.Int64
	size   float64
	// Since the last poll, so many writes of busy keyspaces have ended, and have taken that many
	// nanoseconds together, as note counts them.
	writes, took atomic.Int64
	// refusals counts how often the window had no room since the last poll. While it is always
	// full, that is twice for each write: when it comes, and when another ends.
	refusals atomic.Int64
}

// SetWriteTime sets how long the writes of busy keyspaces should take under contention. A longer
// time gives them a higher rate, and a shorter one gives their neighbours quicker answers.
func (s *Scheduler) SetWriteTime(target time.Duration) { s.steering.target.Store(int64(target)) }

// note records a write. One that may take longer than the target counts for that much less.
func (st *steering) note(took time.Duration, weight int64, leeway time.Duration) {
	target := st.target.Load()
	allowed := target*min(weight, maxTargets) + int64(leeway)
	counted := min(float64(took)/float64(allowed), maxCounted)
	st.took.Add(int64(counted * float64(target)))
	st.writes.Add(1)
}

// steer changes the window at a poll. It is never below least. While the processors have time to
// spare, slow writes have another cause, and it stays as it is. It widens only if it was full most
// of the time. Otherwise it would grow to the size of the largest burst, and let that in at once.
func (st *steering) steer(isSaturated bool, least int64) {
	writes, took := st.writes.Swap(0), st.took.Swap(0)
	wasFull := st.refusals.Swap(0) >= writes
	if !isSaturated || writes == 0 {
		return
	}
	mean := float64(max(took, 1)) / float64(writes)
	step := min(1+(float64(st.target.Load())/mean-1)/damping, maxStep)
	if step < 1 || wasFull {
		st.resize(min(max(st.size*step, float64(least)), maxWindow))
	}
}

func (st *steering) resize(size float64) {
	st.size = size
	st.window.Store(int64(size + 0.5))
}
