package timeline

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"flotilla/internal/host/cluster/catalogsync"
	"flotilla/internal/inside"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/progress"
	"flotilla/server/backup/internal/records"
)

// This file decides which folder of the bucket a backup goes to. The Shipper uploads ("ships") the
// backup. A target (t) is the opened bucket together with the backup's settings.
//
// After a restore or a recovery, a cluster can have the same id as before, but a different history.
// Two histories must never mix, so each of them, called a timeline, has a folder of its own:
//
//   - The folder of a cluster's first timeline is named after the cluster's id. For that timeline,
//     the field Life of the backup's settings is empty.
//   - A later timeline gets a new id of the same type, which Life then holds. In either case,
//     t.timelineID names the folder.
//   - A series is a run of the backup with one location and one set of keys. Each node remembers
//     the series in which it has taken part (Followed).
//   - A restore finds a timeline by two small objects. Its marker says that the timeline exists. A
//     series entry says that a series is shipped to this timeline, and since when.

// Registry chooses the timeline to which the cluster uploads, and announces it in the bucket.
type Registry struct {
	*local.Node
	positions *progress.Positions
}

// ChooseFolder chooses the folder for a backup that starts, or moves to another location. In order
// of preference, it takes:
//  1. the newest timeline at that location that the cluster remembers shipping to, unless another
//     history has gone on there;
//  2. the folder of the cluster's id, if no timeline has used that id;
//  3. a new timeline.
func (g *Registry) ChooseFolder(ctx context.Context, t *local.Target) error {
	timelines, err := contents.FindTimelines(ctx, t.Bucket)
	if err != nil {
		return err
	}

	if own, found := g.FindOwnTimeline(ctx, timelines); found {
		g.moveTo(t, own.ID)
		return nil
	}

	// idInUse says that this cluster id has had a timeline in a folder that is not named after the
	// id.
	idInUse := false
	for id, timeline := range timelines {
		idInUse = idInUse || (timeline.Cluster == g.Cluster() && id != timeline.Cluster)
	}
	has, err := contents.HasHistory(ctx, t.Bucket, g.Cluster())
	if err != nil || (!has && !idInUse) {
		// Unless the listing has failed, no timeline has used the cluster's id. t keeps pointing at
		// the folder of that id.
		return err
	}
	g.moveTo(t, records.NewTimelineID())
	return nil
}

// FindOwnTimeline returns the one of timelines in which a backup to their place would go on. That
// is the newest which has a series that the cluster remembers, unless another history has gone on
// there.
func (g *Registry) FindOwnTimeline(ctx context.Context, timelines map[wire.ClusterID]contents.FoundTimeline) (own contents.FoundTimeline, found bool) {
	remembered := g.rememberedSeries(ctx)
	for _, timeline := range timelines {
		isRemembered := slices.ContainsFunc(timeline.Series, func(series uint64) bool { return remembered[series] })
		if timeline.Began > own.Began && isRemembered {
			own = timeline
		}
	}

	// If the timeline has a later series, the disks were reverted while they had no backup there.
	wasUsedSince := !remembered[own.Latest.Series]
	return own, own.Began != 0 && !wasUsedSince
}

// rememberedSeries returns the series that the catalog or a reachable node remembers.
func (g *Registry) rememberedSeries(ctx context.Context) map[uint64]bool {
	var all []uint64
	for _, location := range local.LocationsOf(g.Host.View()) {
		all = append(all, location.Series)
	}
	for _, peer := range historyService.Gather(ctx, g.Host, g.Host.Reached(), HistoryState{}) {
		all = append(all, peer.Followed...)
	}
	return setOf(all)
}

// moveTo points t at the folder of a timeline.
func (g *Registry) moveTo(t *local.Target, timeline wire.ClusterID) {
	t.TimelineID, t.Settings.Timeline = timeline, timeline.String()
	if timeline == g.Cluster() {
		t.Settings.Timeline = ""
	}
}

// Register stores the two objects by which readers find the backup, the marker and the series
// entry, if they are missing. It reports whether either was missing.
func (g *Registry) Register(ctx context.Context, t *local.Target) (missing bool, _ error) {
	timelines, err := contents.FindTimelines(ctx, t.Bucket)
	if err != nil {
		return false, err
	}
	var keys []string
	if !slices.Contains(timelines[t.TimelineID].Series, t.Settings.Series) {
		at := g.timeForSeries(ctx, t, timelines)
		entry := records.SeriesEntry{Timeline: t.TimelineID, Cluster: g.Cluster(), Series: t.Settings.Series, Time: at}
		keys = append(keys, entry.Key())
	}
	if !timelines[t.TimelineID].HasMarker {
		keys = append(keys, records.ClusterKey(t.TimelineID))
	}
	for _, key := range keys {
		err = errors.Join(err, t.Bucket.Put(ctx, key, strings.NewReader(g.Host.View().Identity.ClusterName)))
	}
	return len(keys) > 0, err
}

// timeForSeries returns the time for a new series entry of t's timeline. These times put the
// timelines and their series in order. So the result is later than all that may precede the series,
// even if a clock has been set back since, as at the revert of a virtual machine.
func (g *Registry) timeForSeries(ctx context.Context, t *local.Target, timelines map[wire.ClusterID]contents.FoundTimeline) int64 {
	// A slow listing must not hold the backup up, so the times of the objects are best effort.
	ctx, cancel := context.WithTimeout(ctx, contents.ShipInterval)
	defer cancel()
	now := time.Now().UnixMilli()
	at, isNewTimeline := now, timelines[t.TimelineID].Began == 0
	for _, timeline := range timelines {
		if timeline.Cluster == g.Cluster() {
			at = max(at, timeline.Latest.Time+1)
		}
		if !isNewTimeline {
			continue
		}
		// A timeline of another cluster precedes this one only if it has ended by then (see
		// lineage).
		isSetBack := timeline.Cluster == g.Cluster() && timeline.Latest.Time > now
		isNamesake := timeline.Cluster != g.Cluster() && timeline.Name(ctx, t.Bucket) == g.Host.View().Identity.ClusterName
		if isSetBack || isNamesake {
			times, _ := timeline.Times(ctx, t.Bucket)
			at = max(at, slices.Max(append(times, 0))+1)
		}
	}
	return at
}

// EnsureRegistered calls register before anything is shipped to t's timeline. It does nothing for a
// cluster's first timeline. beginTimeline also tries to register the timeline, but the bucket may
// have been down then. Without the timeline's series entry, a restore would take the previous
// timeline for the latest. If the entry is lost afterwards, the periodic audit of the bucket
// notices.
func (g *Registry) EnsureRegistered(ctx context.Context, t *local.Target) (err error) {
	if t.Registered || t.Settings.Timeline == "" {
		return nil
	}
	// If anything has been shipped to this timeline, it was registered before that.
	if _, shipped := g.positions.All(); len(shipped) == 0 {
		ctx, cancel := context.WithTimeout(ctx, local.ProbeTimeout)
		defer cancel()
		_, err = g.Register(ctx, t)
	}
	t.Registered = err == nil
	return err
}

// beginTimeline continues the backup in a new timeline, whose id is next. It is called when the
// present folder, that of t, may hold writes that the cluster has lost. The old folder is kept, so
// those writes are not overwritten.
func (g *Registry) beginTimeline(ctx context.Context, t local.Target, next wire.ClusterID) error {
	ctx, cancel := context.WithTimeout(ctx, local.ProbeTimeout)
	defer cancel()
	// Do nothing if the backup's settings
	// have changed meanwhile.
	if err := inside.CatchUp(ctx, g.Host, catalogsync.ModeOf(ctx)); err != nil || !g.Host.View().Backup().Equal(t.Settings) {
		return err
	}

	left := t.TimelineID
	g.moveTo(&t, next)
	t.Settings.Series = local.NewSeries()
	t.Settings.Continues = 0
	if err := inside.Admin(g.Host).SetBackup(ctx, t.Settings); err != nil {
		return err
	}

	g.Log.Warn("the backup starts a new timeline, and keeps the earlier one", "life", t.Settings.Timeline)
	_, err := g.Register(ctx, &t) // If this fails, ensureRegistered does it later.
	// If group 0 was ever recovered, put a note into the old folder. It says that the cluster has
	// left that folder, and names the epoch of the last recovery (see reconcile.go).
	if r := g.Host.View().Recovery(); err == nil && r.Epoch != 0 {
		err = t.Bucket.Put(ctx, records.LeftKey(left, r.Epoch), strings.NewReader(contents.FormatTime(time.Now().UnixMilli())))
	}
	return err
}
