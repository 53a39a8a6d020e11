package quictransport

import (
	"time"

	"flotilla/internal/util/ticks"
)

// clock is coarse time: nanoseconds since the transport was made, as of the last tick. Reading it
// costs one load.
type clock int64

// never is the time of something that has not happened. The clock itself starts at 1.
const never clock = 0

func (c clock) since(earlier clock) time.Duration { return time.Duration(c - earlier) }

// now returns the coarse time.
func (t *Transport) now() clock { return clock(t.coarseNow.Load()) }

// tick is the transport's one ticker: it moves the coarse time and checks the health of every
// connection in use.
func (t *Transport) tick() {
	ticker := ticks.NewTicker(t.limits.Beacon)
	defer ticker.Stop()
	for ticker.Wait(t.ctx) == nil {
		before := t.now()
		now := clock(time.Since(t.created)) + 1 // never 0, which means "not set"
		t.coarseNow.Store(int64(now))
		// If this process was paused (SIGSTOP, a busy machine), the peers only seem silent: their
		// frames are waiting in the socket.
		paused := now.since(before) > t.limits.Silence/2
		for _, c := range *t.routes.Load() {
			if paused {
				c.markAlive()
			}
			c.checkHealth(now)
		}
	}
}
