package ship

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"flotilla/internal/inside"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
)

// The retention deletes objects by their age, so a clock that jumps ahead would delete the whole
// history. It therefore uses the slowest clock that any node saw within the retention period
// (steward.Clock). That may keep objects longer, but needs no operator once the clocks are right
// again. Only clocks that still differ are reported.

const (
	// maxClockError is the largest difference between clocks that is not reported.
	maxClockError = 10 * time.Minute
	// maxLagUnlogged is how much longer objects may be kept without a line in the log. Ordinary
	// restarts stay below it.
	maxLagUnlogged = 12 * time.Hour
)

// RetentionTime holds the two times of one run of the retention.
type RetentionTime struct {
	// Wall dates the markers that the run writes. Objects expire by Slowest, which is never later.
	Wall, Slowest time.Time
}

// readClocks returns the times for a run of the retention on t. They are valid even with an error,
// which says that the nodes' clocks differ.
func (r *retention) readClocks(ctx context.Context, t *local.Target) (now RetentionTime, differ error) {
	clock := inside.Admin(r.Host).Clock()
	now.Slowest = clock.Slowest(ctx, t.Keep())
	now.Wall = clock.Date(ctx)

	ctx, cancel := context.WithTimeout(ctx, local.GossipTimeout)
	defer cancel()
	readings := local.ClockService.Gather(ctx, r.Host, r.Host.Reached(), local.ClockReading{})
	own := clock.Now()
	for _, node := range slices.Sorted(maps.Keys(readings)) {
		// clock.Slowest may have got no answer from this node.
		theirs := contents.TimeAt(readings[node].UnixMilli)
		if theirs.Before(now.Slowest) {
			now.Slowest = theirs
		}
		if difference := own.Sub(theirs).Abs(); difference > maxClockError && differ == nil {
			differ = fmt.Errorf(
				"old objects are kept longer, "+
					"because this node's clock differs from the clock of node %d by %v: set the clocks",
				node, difference.Round(time.Minute),
			)
		}
	}
	return now, differ
}
