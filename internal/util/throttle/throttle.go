// Package throttle limits the rate of background I/O, such as writing, sending and scrubbing
// snapshots, so that commits and elections find the link and the disk free.
//
// rate.Limiter does not fit. It refuses a chunk that is larger than its burst, and here the burst
// must be small: 50 ms at the lowest rate are 100 KiB, less than one chunk of a snapshot. It also
// makes a chunk wait for its own bytes, which would delay every small snapshot. And it would only
// replace the last three lines of Pacer.reserve, since it cannot back off.
package throttle

import (
	"context"
	"sync"
	"time"

	"flotilla/internal/util/syncutil"
)

const (
	// steps is the resolution of the rate. The rate never falls below one step, such as 2 MiB/s of
	// 32 MiB/s, so the work finishes under any load.
	steps = 16
	// recovery is the time to regain one step. The way up from the floor takes 4 s, the time of
	// many commits.
	recovery = 250 * time.Millisecond
	// burst is how much idle time may be made up for. A longer burst would delay commits.
	burst = 50 * time.Millisecond
)

// Pacer is a rate limit that backs off while more urgent work waits. It is safe for concurrent use.
// A nil Pacer sets no limit.
type Pacer struct {
	full     float64 // bytes per second
	busy     func() bool
	adaptive bool

	mu      sync.Mutex
	next    time.Time // when the bytes so far are paid for
	share   int       // the current rate is share/steps of full
	changed time.Time // when share last changed
}

// New returns a Pacer, or nil if bytesPerSecond is not positive. Each Wait calls busy, which may be
// nil. If busy returns true, the rate is halved, down to a sixteenth. It recovers by a sixteenth
// every 250 ms.
func New(bytesPerSecond int64, busy func() bool) *Pacer {
	if bytesPerSecond <= 0 {
		return nil
	}
	return &Pacer{full: float64(bytesPerSecond), busy: busy, next: time.Now(), share: steps}
}

// NewAdaptive returns a Pacer for work that somebody waits for. It runs at bytesPerSecond while
// busy returns true, and at 16 times that otherwise. It does not recover gradually, because a few
// late commits a second would then keep it at the lowest rate.
func NewAdaptive(bytesPerSecond int64, busy func() bool) *Pacer {
	p := New(bytesPerSecond, busy)
	if p != nil {
		p.full, p.adaptive = p.full*steps, true
	}
	return p
}

// Wait blocks until n more bytes may move. If ctx has ended, it returns the cause. A nil Pacer
// always returns nil.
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
		p.share = min(p.share+regained, steps)
		p.changed = now
	}

	switch {
	case p.adaptive && busy:
		p.share = 1
	case p.adaptive:
		p.share = steps
	case busy:
		p.share = max(p.share/2, 1)
		p.changed = now
	}
	// If next is in the past, the idle time is a credit of at most burst. Then move next on by the
	// time that n bytes take at the current rate.
	wait := max(p.next.Sub(now), -burst)
	p.next = now.Add(wait + time.Duration(float64(n)/p.rate()*float64(time.Second)))
	return wait
}

// rate is the current limit in bytes per second; mu is held.
func (p *Pacer) rate() float64 { return p.full * float64(p.share) / steps }
