package syncutil

import (
	"runtime"
	"sync/atomic"
	"time"
)

const (
	// nextCallerTimeout is how long Gather waits for the next caller, which may be running on
	// another processor.
	nextCallerTimeout = 20 * time.Microsecond
	// maxWait bounds the time of one Gather. maxYields bounds it in tests whose clock stands still.
	maxWait   = time.Millisecond
	maxYields = 512
)

// Coalescer lets the consumer of a queue take the requests of many callers as one batch, without a
// timer. The consumer calls Expect when it answers callers, and Gather before it takes the next
// batch. The zero value is ready.
//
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

// Gather yields the processor for as long as the queue grows. queued returns the number of requests
// in the queue. Gather returns immediately if the queue is empty, or if at most one caller was
// answered since the last Gather.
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

	began := time.Now()
	lastGrowth := time.Duration(0) // how long after began the queue last grew
	for range maxYields {
		runtime.Gosched()
		switch length, waited := queued(), time.Since(began); {
		case waited > maxWait:
			return
		case length != before:
			before, lastGrowth = length, waited
		case int64(length) >= c.answered.Load() || waited-lastGrowth > nextCallerTimeout:
			// All answered callers are back, or the next one takes too long.
			return
		}
	}
}
