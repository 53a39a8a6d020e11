package fair

import (
	"context"
	"sync/atomic"
	"time"

	"flotilla/internal/sys/runtimeutil"
)

// unitBytes is the number of a request's bytes that take about as much CPU time as handling one
// small request.
const unitBytes = 16 << 10

// Weight estimates the work of a request from its size in bytes. The unit is one small request: a
// request of 100 bytes weighs 1, and one of 32 KiB weighs 3.
func Weight(bytes int) int64 { return 1 + int64(bytes/unitBytes) }

// Lane limits how much work one keyspace has under way in requests of one kind, such as writes. The
// limit on their total weight is called the window. The node's Scheduler narrows it while keyspaces
// compete for saturated processors. A lane always admits at least one request, however heavy.
//
// Waiting requests are normally admitted in order. While the oldest callers are giving up, the
// newest go first (see waitQueue).
type Lane struct {
	waitQueue
	share *Share
	// isSteered marks the lane of writes. busyAt is the Scheduler's time at which it last wanted
	// more than the narrowest window, under contention.
	isSteered bool
	busyAt    atomic.Int64

	// Wait, if not nil, returns how long each request waits for peers and disks. That must not
	// include waits for a processor, or a wider lane would lengthen them and so widen itself
	// further. Set it before the first request. It must not block.
	Wait func() time.Duration
	// Leeway, if not nil, returns by how much the lane's writes may exceed the target time. Unlike
	// Wait, it leaves the narrowest window as it is, so several busy keyspaces share it. Set it
	// before the first request. It must not block.
	Leeway func() time.Duration
	// lastWait and lastLeeway are what those two have returned at the Scheduler's time askedAt,
	// which the queue's mutex guards.
	lastWait, lastLeeway atomic.Int64
	askedAt              int64
}

// Enter waits until a request of the given weight may begin. If it returns nil, the caller must
// call Leave afterwards. Otherwise it returns the error of ctx.
func (l *Lane) Enter(ctx context.Context, weight int64) error {
	l.share.Touch()
	return l.enter(ctx, l, weight)
}

// Leave ends a request. weight must be the one that was passed to Enter.
func (l *Lane) Leave(weight int64) { l.leave(l, weight) }

// NoteWrite records the success of a write of this weight that the lane has admitted at the time
// began. All writes count for the node's rate, but only the times of busy keyspaces steer the
// window.
func (l *Lane) NoteWrite(began time.Time, weight int64) {
	s := l.share.scheduler
	s.steering.allWrites.Add(1)
	if busyAt := l.busyAt.Load(); busyAt == 0 || s.now()-busyAt >= int64(pollInterval) {
		return
	}
	// Wait is an estimate. If it exceeds the whole write, the processors' part is unknown.
	if took := time.Since(began) - time.Duration(l.lastWait.Load()); took > 0 {
		s.steering.note(took, weight, time.Duration(l.lastLeeway.Load()))
	}
}

// allows reports whether requests with the given total weight fit in the window. Asking for the
// current window may poll the processors' load. The window is never below minWindow, so a weight up
// to that is allowed without asking, and quiet keyspaces never cause a poll.
func (l *Lane) allows(weight int64) bool {
	s := l.share.scheduler
	if weight <= s.minWindow {
		return true
	}
	window := s.currentWindow()
	if window == unlimited {
		return true
	}
	if !l.isSteered {
		return weight <= window || weight <= window*l.windows()
	}

	l.busyAt.Store(s.now())
	if weight <= max(window, s.steering.window.Load())*l.windows() {
		return true
	}
	s.steering.refusals.Add(1)
	runtimeutil.WantHeadroom()
	return false
}

// windows returns how many times the lane gets the window. For example, a write that waits 80 ms
// keeps its place 21 times as long as a near one, so it takes 21 windows to reach the same rate.
func (l *Lane) windows() int64 {
	now := l.share.scheduler.now()
	if now-l.askedAt >= int64(pollInterval) {
		if l.Wait != nil {
			l.lastWait.Store(int64(l.Wait()))
		}
		if l.Leeway != nil {
			l.lastLeeway.Store(int64(l.Leeway()))
		}
		l.askedAt = now
	}
	return 1 + l.lastWait.Load()/int64(waitPerWindow)
}
