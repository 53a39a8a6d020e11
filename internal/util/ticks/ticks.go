// Package ticks makes periodic work happen at common instants.
//
// Waking an idle process costs far more than the work that a poll does once it is awake. So all
// periodic work falls on aligned instants, which are the tenths of a second of the wall clock.
// Nodes whose clocks agree have the same instants, and get each other's heartbeats while they are
// awake anyway. Clocks that disagree only cost more wake-ups. The wall clock is read once, when the
// process starts, so setting it later changes nothing.
package ticks

import (
	"context"
	"time"

	"flotilla/internal/util/syncutil"
)

// Interval is the time from one aligned instant to the next.
const Interval = 100 * time.Millisecond

// origin ties the monotonic clock to the wall clock.
var origin = time.Now()

// lastAligned returns the last aligned instant up to t. A period that is no multiple of Interval is
// aligned to its own multiples.
func lastAligned(t time.Time, period time.Duration) time.Time {
	if period%Interval == 0 {
		period = Interval
	}
	// Convert t to the wall clock as it was at the start (Round(0) drops the monotonic reading).
	// Then move t back by the distance to the aligned instant, so that it keeps its own monotonic
	// reading.
	wall := origin.Round(0).Add(t.Sub(origin))
	return t.Add(wall.Truncate(period).Sub(wall))
}

// Sleep is like syncutil.Sleep, for a loop that polls. It ends at the last aligned instant within
// period, so it never lasts longer than period. If that instant is too close, it lasts half the
// period instead, and the next Sleep is aligned again.
func Sleep(ctx context.Context, period time.Duration) error {
	return syncutil.Sleep(ctx, max(time.Until(lastAligned(time.Now().Add(period), period)), period/2))
}
