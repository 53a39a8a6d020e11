package timeline

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/records"
)

// Moving the backup decides nothing about the data at the former location. That location may hold
// writes that are known to be missing from the cluster, or writes that the cluster lost unnoticed
// while the location was down. So the leader of group 0 visits each former location once
// (DESIGN.md#writes-left-behind):
//
//  1. It compares the timelines there with the cluster, including the one that the backup left, and
//     adds the result to the present record (see missingwrites.go).
//  2. It leaves a note that says where the backup moved (see movednote.go).
//
// A backup is often moved because its location is gone, so a failed visit raises no finding. It is
// repeated at growing intervals for one retention period.

// FormerLocations visits and reports the locations that the backup left.
type FormerLocations struct {
	*local.Node
	heartbeats    *Heartbeats
	missingWrites *MissingWrites
	search        *lossSearch
}

// visitFormerLocations makes the visits that are due, until the node stops. It holds no lock while
// it reads a former location, which may hang.
func (l *FormerLocations) visitFormerLocations() {
	lastTry := map[uint64]time.Time{}
	for syncutil.Sleep(l.Ctx, contents.ShipInterval) == nil {
		locations := local.LocationsOf(l.Host.View())
		present := locations[len(locations)-1]
		// The newest come first, because their records know which of the older ones are done.
		for i, former := range slices.Backward(locations[:len(locations)-1]) {
			record := l.missingWrites.shown.Load() // It is nil unless this node leads group 0.
			if record == nil || l.missingWrites.shownFor.Load() != local.FolderOf(present) {
				break
			}
			v := record.visitOf(former.Series)
			// If the backup returned to this location later, that stay already compared its
			// timelines.
			hasReturned := slices.ContainsFunc(locations[i+1:], func(b catalog.Backup) bool {
				return contents.IsAt(b, former.To, former.Endpoint)
			})
			if v.Ended || hasReturned || !isVisitDue(v, lastTry[v.Series]) {
				continue
			}
			l.visitFormerLocation(v, former, locations[i+1], present)
			lastTry[v.Series] = time.Now()
		}
	}
}

func isVisitDue(v records.Visit, lastTry time.Time) bool {
	pause := LeftBehindInterval
	if v.FailingSince != 0 {
		pause = pauseAfter(time.Since(contents.TimeAt(v.FailingSince)))
	}
	return time.Since(lastTry) >= pause
}

// visitFormerLocation does the remaining steps of v at the location former, which the backup left
// for next. It stores the result in the record of the present location.
func (l *FormerLocations) visitFormerLocation(v records.Visit, former, next, present catalog.Backup) {
	ctx, cancel := l.WhileFollowed(l.Ctx, present)
	defer cancel()
	// visit may outlast ReadTimelines, so it hands its result over through a channel.
	compared := make(chan missingWritesRecord, 1)
	isCompared := v.Compared
	visit := func(ctx context.Context, t *local.Target, found map[wire.ClusterID]contents.FoundTimeline) error {
		if !isCompared {
			record, err := l.compareFormerLocation(ctx, t, found[t.TimelineID])
			if err != nil {
				return err
			}
			compared <- record
		}
		return l.leaveNote(ctx, t, next)
	}
	err := l.ReadTimelines(ctx, former, ReachTimeout, visit)
	if ctx.Err() != nil {
		return
	}

	// Give up on another cluster's folder. A retry would write to it if that cluster happened to be
	// down.
	if errors.Is(err, errOtherCluster) {
		err = nil
	}
	v.Ended = err == nil
	if err != nil && v.FailingSince == 0 {
		v.FailingSince = time.Now().UnixMilli()
		l.Log.Warn("the backup's former location cannot be used, and is tried again later", "error", err)
	} else if err != nil {
		keep := max(time.Duration(present.KeepSeconds)*time.Second, local.DefaultKeep)
		v.Ended = time.Since(contents.TimeAt(v.FailingSince)) > keep
	}

	unlock, err := l.missingWrites.lock(ctx)
	if err != nil {
		return
	}
	defer unlock()
	if !l.Leads(wire.MetadataGroup) {
		return
	}
	l.missingWrites.runReview(ctx, present, func(record *missingWritesRecord) (mustBeStored bool) {
		if len(compared) > 0 {
			record.takeOver(<-compared, former)
			v.Compared = true
		}
		record.setVisit(v)
		return false
	})
}

// compareFormerLocation returns the record of the former location t, and adds the entries of left,
// the cluster's last timeline there.
func (l *FormerLocations) compareFormerLocation(
	ctx context.Context,
	t *local.Target,
	left contents.FoundTimeline,
) (missingWritesRecord, error) {
	_, record, err := l.search.loadMissingWrites(ctx, t)
	if err != nil {
		return record, err
	}
	left.ID = t.TimelineID // The objects that announce the timeline may be lost.
	entries, err := l.search.listEnds(ctx, t, left)
	if err != nil {
		return record, err
	}
	record.add(entries...)
	err = l.search.judgeUndecided(ctx, t, &record)
	return record, err
}

// knowsAllLocations reports whether view lists every location that the backup left. Only a cluster
// that was founded at level 8 or later recorded them from the start.
func knowsAllLocations(view *catalog.View) bool {
	return view.Founded() > wire.FoundingUnmarked && len(view.FormerBackups()) < catalog.MaxFormerBackups
}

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
