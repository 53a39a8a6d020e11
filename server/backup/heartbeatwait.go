package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// A round that the heartbeat refuses is simply repeated. An operator's command runs only once, so
// it waits until the heartbeat has either advanced or lapsed. This file has those waits.

// awaitHeartbeat looks at the heartbeat of t's folder until isEnough accepts a sighting, or until
// the beat changes. isEnough must accept a heartbeat that stands still.
func (s *Shipper) awaitHeartbeat(ctx context.Context, t *target, isEnough func(sighting) bool) (sighting, error) {
	seen, err := s.lookAtHeartbeat(ctx, t)
	for first := seen.beat; err == nil && !isEnough(seen) && seen.beat == first; {
		if err := syncutil.Sleep(ctx, heartbeatPoll); err != nil {
			return seen, err
		}
		seen, err = s.lookAtHeartbeat(ctx, t)
	}
	return seen, err
}

// awaitFolder is checkHeartbeat for work that is not repeated soon.
func (s *Shipper) awaitFolder(ctx context.Context, t *target) error {
	isDecided := func(seen sighting) bool { return !errors.Is(seen.refusal(), errHeartbeatPending) }
	seen, err := s.awaitHeartbeat(ctx, t, isDecided)
	if err != nil {
		return err
	}
	return seen.refusal()
}

// learnWhosePlace runs before the backup leaves a place. If the heartbeat there may still be that
// of another cluster, it waits to find out. Nobody watches it afterwards, and a clone would go on
// to take its original's backup for a former one of its own. No failure holds up the move.
func (s *Shipper) learnWhosePlace(ctx context.Context, place catalog.Backup) {
	t, err := s.open(place)
	if err != nil {
		return
	}
	defer t.close()
	if !errors.Is(s.heartbeats.lastSighting(t).refusal(), errHeartbeatPending) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, heartbeatLapse+2*heartbeatPoll)
	defer cancel()
	if errors.Is(s.awaitFolder(ctx, t), errOtherCluster) {
		_ = syncutil.Sleep(ctx, 2*heartbeatPoll) // The other nodes must see that too.
	}
}

// claimFolder is the last step before `backup configure` stores the settings of t. It fails while
// another cluster beats there. Otherwise it ends the exclusion of all nodes, and registers the
// series. The nodes then compare the folder with their logs, as they do after a start.
func (s *Shipper) claimFolder(ctx context.Context, t *target) error {
	ctx, cancel := context.WithTimeout(ctx, heartbeatLapse+probeTimeout)
	defer cancel()
	isFree := func(seen sighting) bool { return seen.isOwn || seen.isStill }
	seen, err := s.awaitHeartbeat(ctx, t, isFree)
	if err != nil {
		return err
	} else if !isFree(seen) {
		return fmt.Errorf("%s has the heartbeat of another running cluster, "+
			"such as a clone or the original of this one: choose another location, or stop that cluster", t.settings.To)
	}

	s.tellBeat(ctx, ownBeat{Token: seen.beat.Token, Admits: t.heartbeatName()})
	_, err = s.register(ctx, t)
	return err
}

// HasWriter reports whether a running cluster uploads to the life that r reads. It waits until the
// heartbeat has advanced or lapsed. isOwn says whether the present beat is that of the caller's
// cluster, which does not count. It is exported for flotilla's own packages.
func (r *Reader) HasWriter(ctx context.Context, isOwn func() (bool, error)) (bool, error) {
	for seen := (sighting{}); ; {
		now := sighting{lookedAt: time.Now()}
		var err error
		now.beat, err = getHeartbeat(ctx, withoutRetries(r.bucket), r.Cluster())
		now.since = time.Now()
		seen = seen.next(now)
		if err != nil || seen.isStill || seen.beat.Life != r.Life() {
			return false, err
		}
		if own, err := isOwn(); own || err != nil {
			return false, err
		}
		if seen.exclusion != notExcluded {
			return true, nil
		}
		if err := syncutil.Sleep(ctx, heartbeatPoll); err != nil {
			return false, err
		}
	}
}

// isExcluded reports whether another cluster keeps this node out of a place for good.
func (s *Shipper) isExcluded(place catalog.Backup) bool {
	return slices.Contains(s.heartbeats.exclusions(), heartbeatName(s.cluster(), place))
}

// handleShowHeartbeat looks at the heartbeat for a recovery or a purge. It reports an own beat too,
// because that may only be the last that the survivors were told of before they were cut off.
func (s *Shipper) handleShowHeartbeat(ctx context.Context, named ops.BackupPlace) (none ops.Heartbeat, _ error) {
	own := s.host.View().Backup()
	if own.IsZero() && !named.IsNamed() {
		return none, nil
	}
	// The function may outlast readPlace, so it hands its result over through a channel.
	found := make(chan sighting, 1)
	look := func(ctx context.Context, t *target, _ map[wire.ClusterID]foundLife) error {
		seen, err := s.lookAtHeartbeat(ctx, t)
		found <- seen
		return err
	}
	settings, _, err := s.locate(ctx, own, named)
	if err == nil {
		err = s.readPlace(ctx, settings, reachTimeout, look)
	}
	if err != nil {
		return ops.Heartbeat{Error: err.Error()}, nil
	}

	seen := <-found
	reply := ops.Heartbeat{IsExcluded: seen.exclusion == excludedByCluster}
	if !seen.isStill {
		reply.Beat, reply.Node, reply.IsOwn = seen.beat.Token, seen.beat.Node, seen.isOwn
	}
	return reply, nil
}
