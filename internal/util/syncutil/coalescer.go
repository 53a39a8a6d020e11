package syncutil

import (
	"runtime"
	"sync/atomic"
	"time"
)

const (
	// timeout is how long Gather waits for the next caller, which may be running on another
	// processor.
	timeout = 20 * time.Microsecond
	// maxWait bounds one Gather. So does maxYields, for tests whose clock stands still.
	maxWait   = time.Millisecond
	maxYields = 512
)

// Coalescer counts the callers that were answered since the last Gather. The zero value is ready.
//
// It lets the consumer of a queue take the requests of many callers at once, without a timer.
// Callers that were answered together tend to ask again together. But Go runs a goroutine that was
// just woken before all others, so the first caller would wake the consumer, and each request would
// become a batch of its own.
type Coalescer struct{ answered atomic.Int64 }

// Expect records that n callers are about to be answered.
func (c *Coalescer) Expect(n int) {
	if n > 0 {
		c.answered.Add(int64(n))
	}
}

// Gather yields the processor for as long as the queue grows. queued returns its number of
// requests. If it is empty, or at most one caller was answered, Gather returns at once.
func (c *Coalescer) Gather(queued func() int) {
	if c.answered.Load() == 0 {
		return
	}
	before := queued()
	if before == 0 {
		return
	}
	defer c.answered.Store(0)
	if c.answered.Load() < 2 {
		return
	}

	began, grew := time.Now(), time.Duration(0)
	for range maxYields {
		runtime.Gosched()
		switch now, waited := queued(), time.Since(began); {
		case waited > maxWait:
			return
		case now != before:
			before, grew = now, waited
		case int64(now) >= c.answered.Load() || waited-grew > timeout:
			return
		}
	}
}
