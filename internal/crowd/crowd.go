// Package crowd lets the consumer of a queue take the requests of many callers at once, without a timer.
//
// Callers that were answered together tend to ask again together. But Go runs a goroutine that was just woken before all others,
// so the first caller would wake the consumer, and each request would become a batch of its own.
package crowd

import (
	"runtime"
	"sync/atomic"
)

// maxYields bounds one Gather. The scheduler runs up to about sixty goroutines during a yield.
const maxYields = 16

// Crowd counts the callers that were answered since the last Gather. The zero value is ready.
type Crowd struct{ answered atomic.Int64 }

// Expect records that n callers are about to be answered.
func (c *Crowd) Expect(n int) {
	if n > 0 {
		c.answered.Add(int64(n))
	}
}

// Gather yields the processor for as long as that makes the queue grow. If at most one caller was answered, it returns at once.
func (c *Crowd) Gather(queued func() int) {
	if c.answered.Swap(0) < 2 {
		return
	}
	before := queued()
	for range maxYields {
		runtime.Gosched()
		now := queued()
		if now == before {
			return
		}
		before = now
	}
}
