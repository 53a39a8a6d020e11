package timeline

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/admin/heartbeat"
	"flotilla/internal/util/syncutil"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
)

// An upload round that the heartbeat refuses is simply repeated. An operator's command runs only
// once, so it waits until the heartbeat either advances or lapses.

// awaitHeartbeat looks at the heartbeat of t's folder until isEnough accepts what the node knows,
// or another cluster proves to run. isEnough must accept a heartbeat that stands still.
func (h *Heartbeats) awaitHeartbeat(
	ctx context.Context,
	t *local.Target,
	isEnough func(heartbeat.Watch) bool,
) (seen contents.Sighting, runs bool, err error) {
	look := func() (_ heartbeat.Watch, err error) {
		seen, err = h.lookAtHeartbeat(ctx, t)
		return seen.Watch, err
	}
	_, runs, err = heartbeat.Await(look, contents.PauseIn(ctx), isEnough)
	return seen, runs, err
}

// awaitFolder is like CheckHeartbeat, but waits out local.ErrHeartbeatPending. It is for work that
// is not repeated soon.
func (h *Heartbeats) awaitFolder(ctx context.Context, t *local.Target) error {
	seen, _, err := h.awaitHeartbeat(ctx, t, func(w heartbeat.Watch) bool { return !w.IsWaiting() })
	if err != nil {
		return err
	}
	return RefusalOf(seen.Watch)
}

// LearnWhoseLocation runs before the backup leaves a location. If the heartbeat there may belong to
// another cluster, it waits to find out. Nobody watches that heartbeat afterwards, so a clone would
// take its original's backup for a former one of its own. No failure delays the move.
func (h *Heartbeats) LearnWhoseLocation(ctx context.Context, location catalog.Backup) {
	t, err := h.Open(location)
	if err != nil {
		return
	}
	defer t.Close()
	if !h.LastSighting(t).IsWaiting() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, contents.HeartbeatLapse+2*contents.HeartbeatPoll)
	defer cancel()
	if errors.Is(h.awaitFolder(ctx, t), errOtherCluster) {
		_ = syncutil.Sleep(ctx, 2*contents.HeartbeatPoll) // The other nodes must see that too.
	}
}

// Claim takes over the heartbeat of t for this cluster, and ends the exclusion of all its nodes. It
// fails while another cluster beats there, or if the bucket refuses the beat.
func (h *Heartbeats) Claim(ctx context.Context, t *local.Target) error {
	seen, runs, err := h.awaitHeartbeat(ctx, t, heartbeat.Watch.IsFree)
	if err != nil {
		return err
	} else if runs {
		return fmt.Errorf("%s shows the heartbeat of another running cluster, "+
			"such as a clone or the original of this one: choose another location, or stop that cluster", t.Settings.To)
	}

	beat, err := h.tryBeat(ctx, t, seen.Beat)
	if err != nil {
		return fmt.Errorf("%w; %s", err, h.heartbeatNeeds())
	}
	h.tellBeat(ctx, ownBeat{Token: beat.Token, Admits: HeartbeatNameOf(t)})
	return nil
}

// tryBeat stores the beat that follows read, and waits for the result. After a failure it tries
// once more, which moves on from a key that reached the bucket's limit of versions.
func (h *Heartbeats) tryBeat(
	ctx context.Context,
	t *local.Target,
	read contents.StoredBeat,
) (beat contents.StoredBeat, err error) {
	// A running node follows the heartbeat without a listing, but needs one at its next start.
	if _, err := HeartbeatKeysOf(t).List(ctx, read.Generation); err != nil {
		return contents.StoredBeat{}, err
	}
	for range 2 {
		beat = h.announceBeat(ctx, t, read)
		err = h.storeBeat(ctx, t, beat)
		if err == nil {
			break
		}
	}
	if err == nil && beat.Generation != read.Generation {
		err = HeartbeatKeysOf(t).Sweep(ctx, read, beat, 0)
	}
	return beat, err
}

// IsExcluded reports whether another cluster excludes this node from a location until an operator
// ends that.
func (h *Heartbeats) IsExcluded(location catalog.Backup) bool {
	return slices.Contains(h.exclusions(), heartbeatName(h.Cluster(), location))
}
