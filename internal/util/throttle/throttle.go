// Package throttle limits the rate of background I/O, such as writing, sending and scrubbing
// snapshots, so that it does not delay commits and elections, which use the same network and disk.
//
// The caller moves its data in chunks, and calls Pacer.Wait before each chunk. The Pacer keeps the
// time at which the earlier chunks would be finished at the current rate, and Wait sleeps until
// then. For example, with chunks of 1 MiB at 10 MiB/s, the first Wait returns immediately and the
// second after 100 ms. The rate drops while the caller reports that more urgent work is waiting.
//
// The Limiter of golang.org/x/time/rate cannot lower its rate in that way. It also refuses a chunk
// that is larger than its burst, and here the burst must be small: 50 ms at the lowest rate are 100
// KiB, less than one chunk of a snapshot. And it makes a chunk wait for its own bytes, which would
// delay every small snapshot.
package throttle

import (
	"context"
	"sync"
	"time"

	"flotilla/internal/util/syncutil"
)

const (
	// steps is the number of equal steps into which the full rate is divided. The rate never falls
	// below one step, so the work finishes under any load. With a full rate of 32 MiB/s, a step is
	// 2 MiB/s.
	steps = 16
	// recovery is the time after which a lowered rate rises by one step. Going from the lowest rate
	// to the full one takes about 4 s, which is long compared with a commit.
	recovery = 250 * time.Millisecond
	// burst limits the credit for idle time. After a pause, the caller may move without waiting
	// what the rate allows in this time. A longer burst would delay commits.
	burst = 50 * time.Millisecond
)

// Pacer is a rate limit that backs off while more urgent work waits. It is safe for concurrent use.
// A nil Pacer sets no limit.
type Pacer struct {
	fullRate float64 // the highest rate, in bytes per second
	// busy reports whether more urgent work is waiting. It may be nil.
	busy func() bool
	// adaptive is set by NewAdaptive. The rate then jumps between the lowest and the highest.
	adaptive bool

	mu           sync.Mutex
	next         time.Time // when the bytes reserved so far will have moved at the allowed rate
	currentSteps int       // the current rate is currentSteps/steps of fullRate
	changed      time.Time // when currentSteps last changed
}

// New returns a Pacer, or nil if bytesPerSecond is not positive. Each Wait calls busy, which may be
// nil. If busy returns true, the rate is halved, down to a sixteenth. It recovers by a sixteenth
// every 250 ms.
func New(bytesPerSecond int64, busy func() bool) *Pacer {
	if bytesPerSecond <= 0 {
		return nil
	}
	return &Pacer{fullRate: float64(bytesPerSecond), busy: busy, next: time.Now(), currentSteps: steps}
}

// NewAdaptive returns a Pacer for work whose end somebody is waiting for. It runs at bytesPerSecond
// while busy returns true, and at 16 times that otherwise. Unlike a Pacer from New, it returns to
// the high rate immediately. If it recovered gradually, a few calls a second at which busy is true
// would keep it at the lowest rate.
func NewAdaptive(bytesPerSecond int64, busy func() bool) *Pacer {
	p := New(bytesPerSecond, busy)
	if p != nil {
		p.fullRate, p.adaptive = p.fullRate*steps, true
	}
	return p
}

// Wait blocks until the caller may move n more bytes. If ctx has ended, it returns
// context.Cause(ctx). A nil Pacer always returns nil.
func (p *Pacer) Wait(ctx context.Context, n int) error {
	if p == nil {
		return nil
	}
	if d := p.reserve(n, p.busy != nil && p.busy()); d > 0 {
		return syncutil.Sleep(ctx, d)
	}
	return context.Cause(ctx)
}

// reserve adjusts the rate, charges n bytes, and returns how long the caller must wait. The caller
// waits only for the bytes before its own, so a single chunk never waits. The result is negative
// after an idle time.
func (p *Pacer) reserve(n int, busy bool) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	// Regain one step for each recovery interval since the rate last changed.
	if regained := int(min(now.Sub(p.changed)/recovery, steps)); regained > 0 {
		p.currentSteps = min(p.currentSteps+regained, steps)
		p.changed = now
	}

	switch {
	case p.adaptive && busy:
		p.currentSteps = 1
	case p.adaptive:
		p.currentSteps = steps
	case busy:
		p.currentSteps = max(p.currentSteps/2, 1)
		p.changed = now
	}
	// If next is in the past, the idle time is a credit of at most burst. Then move next on by the
	// time that n bytes take at the current rate.
	wait := max(p.next.Sub(now), -burst)
	p.next = now.Add(wait + time.Duration(float64(n)/p.rate()*float64(time.Second)))
	return wait
}

// rate returns the current limit in bytes per second. The caller holds p.mu.
func (p *Pacer) rate() float64 { return p.fullRate * float64(p.currentSteps) / steps }
