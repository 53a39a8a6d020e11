package ticks

import (
	"context"
	"time"
)

// returnTicks is the most ticks that a shifted Ticker takes to return to the aligned instants. Each
// of those ticks comes 1/returnTicks of a period later than it would have.
const returnTicks = 16

// Ticker is like a time.Ticker, but its ticks fall on aligned instants, the tenths of a second of
// the wall clock (see the package comment). It keeps one tick for a slow receiver and drops the
// rest. It belongs to one goroutine.
//
// Some work, such as asking for votes, must not happen on all nodes at the same moment. For that,
// Jitter shifts the ticks for a while.
//
// Invariants:
//
//   - Each period has one tick, so ticks can be counted as time.
//   - A tick is due at its aligned instant or less than a period before it, never later.
type Ticker struct {
	// C delivers the ticks. Call Advance after each.
	C <-chan time.Time

	timer       *time.Timer
	period      time.Duration
	aligned     time.Time     // the aligned instant of the next tick
	early       time.Duration // how long before their aligned instants the ticks come
	jitterTicks int           // ticks until the return to the aligned instants begins
}

// NewTicker returns a Ticker whose first tick comes within period, which must be positive.
func NewTicker(period time.Duration) *Ticker {
	first := lastAligned(time.Now().Add(period), period)
	timer := time.NewTimer(time.Until(first))
	return &Ticker{C: timer.C, timer: timer, period: period, aligned: first}
}

// Wait takes the next tick and returns nil. If ctx ends first, it returns the cause.
func (t *Ticker) Wait(ctx context.Context) error {
	select {
	case <-t.C:
		t.Advance()
	case <-ctx.Done():
	}
	return context.Cause(ctx)
}

// Advance schedules the tick after the one that was received from C.
func (t *Ticker) Advance() {
	// Skip the whole periods that have passed since this tick was due.
	missed := max(time.Since(t.aligned)+t.early, 0).Truncate(t.period)
	t.aligned = t.aligned.Add(missed + t.period)
	// Once the jitter has run out, move back towards the aligned instants a little with each tick.
	t.jitterTicks = max(t.jitterTicks-1, 0)
	if t.jitterTicks == 0 {
		t.early = max(t.early-t.period/returnTicks, 0)
	}
	t.timer.Reset(time.Until(t.aligned) - t.early)
}

// Jitter moves the next ticks off the aligned instants. The parameter ticks says how many, and
// counts as at least 1. They come early by a fraction of the period. That fraction is share, a
// random number from [0, 1) that the caller draws. If an earlier Jitter is still in effect, the
// shift stays as it is, and is only extended.
//
// For example, with a period of 100 ms and a share of 0.5, the ticks come 50 ms early. Afterwards
// the shift shrinks by 6.25 ms with each tick (see returnTicks), and so is gone after 8 ticks.
func (t *Ticker) Jitter(ticks int, share float64) {
	if t.jitterTicks == 0 {
		t.early = max(t.early, time.Duration(share*float64(t.period)))
		// Set the timer again. Simply subtracting t.early could put the next tick in the past, and
		// all nodes that call Jitter for the same event would then tick at the same moment. So
		// shorten the remaining wait by the fraction t.early/t.period instead. In the example
		// above, a wait of 40 ms becomes one of 20 ms.
		left := float64(time.Until(t.aligned))
		t.timer.Reset(time.Duration(left - left*float64(t.early)/float64(t.period)))
	}
	t.jitterTicks = max(t.jitterTicks, ticks, 1)
}

// Stop ends the ticks.
func (t *Ticker) Stop() { t.timer.Stop() }
