package backup

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"flotilla"
	"flotilla/internal/inside"
	"flotilla/quictransport/peerrpc"
)

// The retention deletes objects by their age, so a clock that jumps ahead would delete the whole
// history. It therefore goes by the slowest clock that any node has seen within the retention
// period (steward.Clock). That may keep objects longer, and needs no operator once the clocks are
// right again. Only clocks that go on differing are reported.

const (
	// maxClockError is the largest difference between clocks that is not reported.
	maxClockError = 10 * time.Minute
	// maxLagUnlogged is how much longer objects may be kept without a line in the log. Ordinary
	// restarts stay below it.
	maxLagUnlogged = 12 * time.Hour
)

// clockReading is the request and the reply of clockService, with which a node asks another for its
// time.
type clockReading struct{ UnixMilli int64 }

var clockService = peerrpc.NewService(
	"backup.clock", peerrpc.Record[clockReading](&codec), peerrpc.Record[clockReading](&codec),
)

func (n *Node) serveClock(context.Context, flotilla.NodeID, clockReading) (clockReading, error) {
	return clockReading{inside.Admin(n.host).Clock().Now().UnixMilli()}, nil
}

// retention deletes the objects that no restore within the retention period needs.
type retention struct {
	*Node
	reconciler *Reconciler
	audits     *audits
}

// retentionTime has the two times of one run of the retention.
type retentionTime struct {
	// wall dates the markers that the run writes. Objects expire by slowest, which is never later.
	wall, slowest time.Time
}

// readClocks returns the times for a run of the retention on t. They are valid even with an error,
// which says that the nodes' clocks differ.
func (r *retention) readClocks(ctx context.Context, t *target) (now retentionTime, differ error) {
	clock := inside.Admin(r.host).Clock()
	now.slowest = clock.Slowest(ctx, t.keep())
	now.wall = clock.Date(ctx)

	ctx, cancel := context.WithTimeout(ctx, gossipTimeout)
	defer cancel()
	readings := clockService.Gather(ctx, r.host, r.host.Reached(), clockReading{})
	own := clock.Now()
	for _, node := range slices.Sorted(maps.Keys(readings)) {
		// Slowest may have had no answer from this node.
		theirs := timeAt(readings[node].UnixMilli)
		if theirs.Before(now.slowest) {
			now.slowest = theirs
		}
		if difference := own.Sub(theirs).Abs(); difference > maxClockError && differ == nil {
			differ = fmt.Errorf(
				"old objects are kept longer, because this node's clock differs from the clock of node %d by %v: set the clocks",
				node, difference.Round(time.Minute),
			)
		}
	}
	return now, differ
}

// retain applies the retention.
func (r *retention) retain(ctx context.Context, t *target) (next time.Time, _ error) {
	now, clocksDiffer := r.readClocks(ctx, t)
	if lag := now.wall.Sub(now.slowest); lag > maxLagUnlogged && clocksDiffer == nil {
		r.log.Warn("old objects of the backup are kept longer, because a node was down or a clock has jumped",
			"by_up_to", min(lag, t.keep()).Round(time.Second))
	}
	next, err := applyRetention(ctx, retentionPass{target: t, view: r.host.View, now: now, reportDamage: r.audits.reportDamage})
	return next, cmp.Or(err, clocksDiffer)
}
