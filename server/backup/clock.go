package backup

import (
	"context"
	"fmt"
	"sync"
	"time"

	"flotilla"
	"flotilla/internal/cluster/peerrpc"
)

// The retention deletes old objects by this node's clock, so a clock that jumps ahead would delete
// the whole history. Before each run, checkClock therefore asks the other nodes for their time. The
// run is skipped if most of those that answer disagree with this node. If none answers, a jumpWatch
// decides: the run is skipped for a while after this node's own clock has jumped.

const (
	// maxClockError is the largest difference between clocks, or jump of a clock, at which the
	// retention still runs.
	maxClockError = 10 * time.Minute
	// jumpTrustedAfter is how long after a jump the clock's new time is accepted as right.
	jumpTrustedAfter = retentionInterval
)

// clockReading is the request and the reply of clockService, with which a node asks another for its
// time. Nodes of release 0.4 do not answer.
type clockReading struct{ UnixMilli int64 }

var clockService = peerrpc.NewService(
	"backup.clock", peerrpc.Record[clockReading](&codec), peerrpc.Record[clockReading](&codec),
)

func (s *Shipper) serveClock(context.Context, flotilla.NodeID, clockReading) (clockReading, error) {
	return clockReading{time.Now().UnixMilli()}, nil
}

// jumpWatch detects jumps of the wall clock. It compares the wall clock with the process's uptime,
// which is measured by the monotonic clock and cannot jump.
type jumpWatch struct {
	mu sync.Mutex
	// processStart is the wall time at which the process started, according to the last trusted
	// reading. It is unset before the first reading.
	processStart time.Time
	// trustedAt is the uptime at which the wall clock last agreed with processStart.
	trustedAt time.Duration
}

// observe takes a reading of the wall clock, and returns by how much the clock has recently jumped.
// It returns 0 while the clock is trusted. A jump stops counting once jumpTrustedAfter has passed
// since the last trusted reading, and the new time is trusted from then on.
func (w *jumpWatch) observe(wall time.Time, uptime time.Duration) time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	// Work out when the process started according to this reading. The result stays the same unless
	// the wall clock jumps. Round(0) strips Go's monotonic reading, which would hide a jump.
	processStart := wall.Round(0).Add(-uptime)
	jump := processStart.Sub(w.processStart)
	if !w.processStart.IsZero() && jump.Abs() > maxClockError && uptime-w.trustedAt < jumpTrustedAfter {
		return jump
	}
	w.processStart, w.trustedAt = processStart, uptime
	return 0
}

func (s *Shipper) observeClock() time.Duration {
	return s.jumps.observe(time.Now(), time.Since(s.began))
}

// checkClock returns why this node's clock cannot be trusted, or nil.
func (s *Shipper) checkClock(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, gossipTimeout)
	defer cancel()
	readings := clockService.Gather(ctx, s.host, s.host.Reached(), clockReading{})
	delete(readings, s.host.NodeID())
	var differing int
	for _, theirs := range readings {
		if time.Since(timeAt(theirs.UnixMilli)).Abs() > maxClockError {
			differing++
		}
	}

	switch jump := s.observeClock(); {
	case 2*differing > len(readings):
		// Most of the nodes that have answered disagree with this clock.
		return fmt.Errorf("old objects are kept, because this node's clock differs from those of %d other nodes by over %v: set the clocks",
			differing, maxClockError)
	case jump != 0 && len(readings) == 0:
		return fmt.Errorf("old objects are kept for up to %v, because this node's clock has jumped by %v: check it",
			jumpTrustedAfter, jump.Round(time.Second))
	}
	return nil
}

// retain applies the retention, unless the clock is in doubt.
func (s *Shipper) retain(ctx context.Context, t *target) (next time.Time, _ error) {
	now := time.Now() // Read the clock before the check, so that the check covers this reading.
	if err := s.checkClock(ctx); err != nil {
		return time.Time{}, err
	}
	return applyRetention(ctx, t, s.host.View, now)
}
