package timeline

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
)

// HandleShowLeftTimelines lists the timelines that the cluster left, at former locations and at the
// present one. It omits the locations from which another cluster excludes this one: the answer
// leads to purges, and what a clone deleted may still be in use at its original.
func (l *FormerLocations) HandleShowLeftTimelines(ctx context.Context, _ ops.None) (left ops.LeftTimelines, _ error) {
	view := l.Host.View()
	present := view.Backup()
	left.KnowsAllLocations = knowsAllLocations(view)
	for _, f := range view.FormerBackups() {
		if l.heartbeats.IsExcluded(catalog.Backup{To: f.To, Endpoint: f.Endpoint}) {
			left.KnowsAllLocations = false
			continue
		}
		timeline := ops.LeftTimeline{
			Location: ops.FormerLocation{Location: f.To, Endpoint: f.Endpoint},
			Timeline: cmp.Or(f.Timeline, l.Cluster().String()),
		}
		if !contents.IsAt(present, f.To, f.Endpoint) && !slices.Contains(left.Timelines, timeline) {
			left.Timelines = append(left.Timelines, timeline)
		}
	}

	earlier, err := l.earlierTimelines(ctx, present)
	for _, id := range earlier {
		location := ops.FormerLocation{Location: present.To, Endpoint: present.Endpoint}
		timeline := ops.LeftTimeline{Location: location, Timeline: id.String(), AtPresentLocation: true}
		left.Timelines = append(left.Timelines, timeline)
	}
	left.HasListed = err == nil
	return left, nil
}

// earlierTimelines returns the predecessors of the present timeline at its location. A deletion
// waits for it, so it gives up soon.
func (l *FormerLocations) earlierTimelines(ctx context.Context, present catalog.Backup) ([]wire.ClusterID, error) {
	if present.IsZero() {
		return nil, nil
	} else if l.heartbeats.IsExcluded(present) {
		return nil, errOtherCluster
	}
	ctx, cancel := context.WithTimeout(ctx, 2*local.ShipNowTimeout)
	defer cancel()
	t, err := l.Open(present)
	if err != nil {
		return nil, err
	}
	defer t.Close()

	all, err := contents.FindTimelines(ctx, t.Bucket)
	if err != nil || len(all) < 2 {
		return nil, err
	}
	own, isRegistered := all[t.TimelineID]
	if !isRegistered {
		return nil, errors.New("the current timeline is not registered yet")
	}
	timelines, err := contents.FindLineage(ctx, t.Bucket, all, own, own.Name(ctx, t.Bucket), 0)
	if err != nil {
		return nil, err
	}
	return timelines[1:], nil
}

// knowsAllLocations reports whether view lists every location that the backup left. Only a cluster
// that was founded at level 8 or later recorded them from the start.
func knowsAllLocations(view *catalog.View) bool {
	return view.Founded() > wire.FoundingUnmarked && len(view.FormerBackups()) < catalog.MaxFormerBackups
}
