// Package fair divides the processors of a node between its keyspaces, and throttles nobody while
// there are enough.
//
// Go's scheduler divides them between goroutines, so a keyspace with a hundred clients would get a
// hundred times the share of one with a single client. Therefore each keyspace has queues of its
// own, called lanes, with one for each kind of request. The "window" is how much work a lane may
// have under way, and is the same for all lanes of the node. It is unlimited unless there is
// contention: the processors are saturated while at least two keyspaces are active. Then the window
// becomes narrow, and long computations take breaks. Requests that wait for far peers or a slow
// disk use no processor meanwhile, so their lanes get a multiple of the window. The lanes of writes
// also get as much as lets their writes take a target time (steering.go).
//
// No request waits for a request of another keyspace, so a keyspace whose file hangs blocks nobody
// else. server/DESIGN.md#fair-shares gives the reasons.
package fair

import (
	"sync"
	"sync/atomic"
	"time"
)

const (
	// perProcessor sets the narrowest window: it allows this many small requests for each
	// processor. Fewer would leave the processors idle while the requests wait for the disk.
	perProcessor = 3
	// waitPerWindow is about how long a request takes on a busy node whose peers are near. For each
	// such time that its requests only wait, a lane gets the window once more.
	waitPerWindow = 4 * time.Millisecond
	// unlimited is a window that throttles nobody.
	unlimited = 1 << 30
	// maxWindow is the size beyond which a widening window becomes unlimited. It is more requests
	// than a keyspace may have under way by default.
	maxWindow = 1 << 14
	// pollInterval is the time between two polls of the processors. The kernel reports their idle
	// time in steps of 10 ms.
	pollInterval = 50 * time.Millisecond
	// activeFor is how long a keyspace counts as active after a request.
	activeFor = 2 * time.Second
)

// Scheduler maintains the window of one node. Its methods, and those of its shares and lanes, are
// safe for concurrent use.
//
// It has no goroutine. Instead, a request that asks for the window also polls whether the
// processors are saturated, if the last poll was at least pollInterval ago.
//
// It only needs to know whether at least two keyspaces are active. So it remembers just the
// keyspace of the latest request, and the last time at which any other keyspace was active. If that
// time is recent, at least two are active.
type Scheduler struct {
	// minWindow is the narrowest window.
	minWindow int64
	saturated func() bool
	started   time.Time

	// The times in this struct are nanoseconds since started, plus activeFor. So a time that is
	// still 0 is too long ago to count as active.
	latest   atomic.Pointer[Share] // the keyspace of the latest request
	latestAt atomic.Int64          // roughly when that request came
	otherAt  atomic.Int64          // when a keyspace other than that one was last active

	polling  sync.Mutex
	polledAt atomic.Int64
	window   atomic.Int64
	steering steering
}

// New returns the scheduler of a node with the given number of processors. saturated reports
// whether they were saturated since its last call. It is never called concurrently.
func New(processors int, saturated func() bool) *Scheduler {
	s := &Scheduler{
		minWindow: perProcessor * int64(max(processors, 2)),
		saturated: saturated,
		started:   time.Now(),
	}
	s.window.Store(unlimited)
	return s
}

func (s *Scheduler) now() int64 { return int64(time.Since(s.started) + activeFor) }

// Contended reports whether the window is at its narrowest.
func (s *Scheduler) Contended() bool { return s.currentWindow() == s.minWindow }

// currentWindow returns how much work a lane may have under way.
func (s *Scheduler) currentWindow() int64 {
	now := s.now()
	// At most one keyspace is active, so there is no contention.
	if now-s.otherAt.Load() >= int64(activeFor) {
		return unlimited
	}
	if now-s.polledAt.Load() >= int64(pollInterval) && s.polling.TryLock() {
		defer s.polling.Unlock()
		// Record this poll, and pass the time since the previous one.
		s.adjust(time.Duration(now - s.polledAt.Swap(now)))
	}
	return s.window.Load()
}

// adjust narrows the window in one step if the processors are saturated, because other keyspaces
// suffer for as long as it is too wide. Otherwise it widens the window gradually. since is the time
// since the last poll.
func (s *Scheduler) adjust(since time.Duration) {
	window := s.window.Load()
	saturated := s.saturated()
	s.steering.steer(saturated, since, s.minWindow)
	switch {
	case since > activeFor:
		// saturated covers the whole time since the last poll. That was so long ago that the answer
		// says little about the present load.
		window = unlimited
		s.steering.forget()
	case saturated:
		window = s.minWindow
	case window < maxWindow:
		window += window / 3
	default:
		window = unlimited
	}
	s.window.Store(window)
}

// Share holds the lanes of one keyspace. There is a lane for each kind of request, so that requests
// of one kind do not wait behind those of another.
type Share struct {
	Writes, Reads, StaleReads, Lists, StaleLists Lane
	// long is the lane of long computations, which enter it through a Slot.
	long      Lane
	scheduler *Scheduler
}

// Share returns a new set of lanes, for one keyspace. They need no closing.
func (s *Scheduler) Share() *Share {
	share := &Share{scheduler: s}
	lanes := [...]*Lane{&share.Writes, &share.Reads, &share.StaleReads, &share.Lists, &share.StaleLists, &share.long}
	for _, l := range lanes {
		l.share = share
	}
	share.Writes.isSteered = true
	return share
}

// Touch records that the keyspace is active. A Lane calls it for each of its requests. Call it
// yourself for work that passes through no lane, such as the writes that come from other nodes.
func (share *Share) Touch() {
	s, now := share.scheduler, share.scheduler.now()
	if s.latest.Load() != share {
		s.latest.Store(share)
		// The keyspace that was the latest is the other one now, so its time moves to otherAt.
		s.otherAt.Store(s.latestAt.Swap(now))
	} else if now-s.latestAt.Load() > int64(pollInterval) {
		// Update the time only now and then, so that most calls write no shared memory.
		s.latestAt.Store(now)
	}
}
