package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/heartbeat"
	"flotilla/internal/admin/ops"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// A round that the heartbeat refuses is simply repeated. An operator's command runs only once, so
// it waits until the heartbeat has either advanced or lapsed. This file has those waits.

// awaitHeartbeat looks at the heartbeat of t's folder until isEnough accepts what the node knows,
// or another cluster proves to run. isEnough must accept a heartbeat that stands still.
func (h *heartbeats) awaitHeartbeat(
	ctx context.Context,
	t *target,
	isEnough func(heartbeat.Watch) bool,
) (seen sighting, runs bool, err error) {
	look := func() (_ heartbeat.Watch, err error) {
		seen, err = h.lookAtHeartbeat(ctx, t)
		return seen.Watch, err
	}
	_, runs, err = heartbeat.Await(look, pauseIn(ctx), isEnough)
	return seen, runs, err
}

func pauseIn(ctx context.Context) func() error {
	return func() error { return syncutil.Sleep(ctx, heartbeatPoll) }
}

// awaitFolder is checkHeartbeat for work that is not repeated soon.
func (h *heartbeats) awaitFolder(ctx context.Context, t *target) error {
	seen, _, err := h.awaitHeartbeat(ctx, t, func(w heartbeat.Watch) bool { return !w.IsWaiting() })
	if err != nil {
		return err
	}
	return refusalOf(seen.Watch)
}

// learnWhoseLocation runs before the backup leaves a location. If the heartbeat there may still be
// that of another cluster, it waits to find out. Nobody watches it afterwards, and a clone would go
// on to take its original's backup for a former one of its own. No failure holds up the move.
func (h *heartbeats) learnWhoseLocation(ctx context.Context, location catalog.Backup) {
	t, err := h.open(location)
	if err != nil {
		return
	}
	defer t.close()
	if !h.lastSighting(t).IsWaiting() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, heartbeatLapse+2*heartbeatPoll)
	defer cancel()
	if errors.Is(h.awaitFolder(ctx, t), errOtherCluster) {
		_ = syncutil.Sleep(ctx, 2*heartbeatPoll) // The other nodes must see that too.
	}
}

// claim makes the heartbeat of t this cluster's. It fails while another cluster beats there, or if
// the bucket refuses the beat. Otherwise it ends the exclusion of all nodes.
func (h *heartbeats) claim(ctx context.Context, t *target) error {
	seen, runs, err := h.awaitHeartbeat(ctx, t, heartbeat.Watch.IsFree)
	if err != nil {
		return err
	} else if runs {
		return fmt.Errorf("%s has the heartbeat of another running cluster, "+
			"such as a clone or the original of this one: choose another location, or stop that cluster", t.settings.To)
	}

	beat, err := h.tryBeat(ctx, t, seen.beat)
	if err != nil {
		return fmt.Errorf("%w; %s", err, h.heartbeatNeeds())
	}
	h.tellBeat(ctx, ownBeat{Token: beat.Token, Admits: heartbeatNameOf(t)})
	return nil
}

// tryBeat stores the beat that follows read, and waits for the result. It tries a second time,
// which leaves a key that is full.
func (h *heartbeats) tryBeat(ctx context.Context, t *target, read storedBeat) (beat storedBeat, err error) {
	// A running node follows the heartbeat without a listing, but needs one at its next start.
	if _, err := heartbeatKeysOf(t).list(ctx, read.generation); err != nil {
		return storedBeat{}, err
	}
	for range 2 {
		beat = h.announceBeat(ctx, t, read)
		err = h.storeBeat(ctx, t, beat)
		if err == nil {
			break
		}
	}
	if err == nil && beat.generation != read.generation {
		err = heartbeatKeysOf(t).sweep(ctx, read, beat, 0)
	}
	return beat, err
}

// HasWriter reports whether a running cluster uploads to the timeline that r reads. It waits until
// the heartbeat has advanced or lapsed. isOwn says whether the present beat is that of the caller's
// cluster, which does not count. It is exported for flotilla's own packages.
func (r *Reader) HasWriter(ctx context.Context, isOwn func() (bool, error)) (bool, error) {
	keys, epoch := heartbeatKeys{withoutRetries(r.bucket), r.Cluster(), r.url}, time.Now()
	var seen sighting
	look := func() (heartbeat.Watch, error) {
		began := time.Now()
		beat, err := seen.read(ctx, keys)
		if err != nil {
			return seen.Watch, err
		}
		look := lookOf(beat, epoch, began)
		if beat.Token != "" && !beat.Stopped && beat.Timeline == r.Timeline() {
			own, err := isOwn()
			if err != nil {
				return seen.Watch, err
			} else if own {
				look.Origin = heartbeat.Own
			}
		}
		seen = sighting{Watch: seen.Next(look), beat: beat, lookedAt: began, wasRead: true}
		return seen.Watch, nil
	}
	isEnough := func(w heartbeat.Watch) bool {
		return w.IsFree() || (seen.beat.Token != "" && seen.beat.Timeline != r.Timeline())
	}
	_, runs, err := heartbeat.Await(look, pauseIn(ctx), isEnough)
	return runs, err
}

// isExcluded reports whether another cluster keeps this node out of a location for good.
func (h *heartbeats) isExcluded(location catalog.Backup) bool {
	return slices.Contains(h.exclusions(), heartbeatName(h.cluster(), location))
}

// handleShowHeartbeat looks at the heartbeat for a recovery or a purge. It reports an own beat too,
// because that may only be the last that the survivors were told of before they were cut off.
func (cr *Comparer) handleShowHeartbeat(ctx context.Context, named ops.BackupLocation) (none ops.Heartbeat, _ error) {
	own := cr.host.View().Backup()
	if own.IsZero() && !named.IsNamed() {
		return none, nil
	}
	// The function may outlast readLocation, so it hands its result over through a channel.
	found := make(chan sighting, 1)
	look := func(ctx context.Context, t *target, _ map[wire.ClusterID]foundTimeline) error {
		seen, err := cr.heartbeats.lookAtHeartbeat(ctx, t)
		found <- seen
		return err
	}
	settings, _, err := cr.locate(ctx, own, named)
	if err == nil {
		err = cr.readLocation(ctx, settings, reachTimeout, look)
	}
	if err != nil {
		return ops.Heartbeat{Error: err.Error()}, nil
	}

	seen := <-found
	reply := ops.Heartbeat{IsExcluded: seen.Exclusion() == heartbeat.ByCluster}
	if !seen.IsStill() {
		reply.Beat, reply.Node = seen.beat.Token, seen.beat.Node
		reply.IsOwn = seen.Last().Origin == heartbeat.Own
	}
	return reply, nil
}
