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

// Registry chooses the timeline to which the cluster uploads, and announces it in the bucket.
//
// The folder of a cluster's first timeline is named after the cluster's id, and the setting
// Timeline is then empty. A later timeline gets a new id of the same type, which that setting
// holds.
//
// A restore finds a timeline by two small objects. Its marker says that the timeline exists. A
// series entry says that a series uploads to this timeline, and since when.
type Registry struct {
	*local.Node
	positions *progress.Positions
}

// ChooseFolder chooses the folder for a backup that starts, or moves to another location. In order
// of preference, it takes:
//  1. the newest timeline at that location that the cluster remembers uploading to, unless another
//     history continued there;
//  2. the folder of the cluster's id, if no timeline ever used that id;
//  3. a new timeline.
func (reg *Registry) ChooseFolder(ctx context.Context, t *local.Target) error {
	timelines, err := contents.FindTimelines(ctx, t.Bucket)
	if err != nil {
		return err
	}

	if own, found := reg.FindOwnTimeline(ctx, timelines); found {
		reg.moveTo(t, own.ID)
		return nil
	}

	// idInUse is true if this cluster id already owns a timeline in a folder of another name.
	idInUse := false
	for id, timeline := range timelines {
		idInUse = idInUse || (timeline.Cluster == reg.Cluster() && id != timeline.Cluster)
	}
	has, err := contents.HasHistory(ctx, t.Bucket, reg.Cluster())
	if err != nil || (!has && !idInUse) {
		// Unless the listing failed, no timeline ever used the cluster's id, and t keeps pointing
		// at the folder of that id.
		return err
	}
	reg.moveTo(t, records.NewTimelineID())
	return nil
}

// FindOwnTimeline returns the timeline that a backup to the location of timelines would continue.
// That is the newest one with a series that the cluster remembers, unless another history continued
// there.
func (reg *Registry) FindOwnTimeline(
	ctx context.Context,
	timelines map[wire.ClusterID]contents.FoundTimeline,
) (own contents.FoundTimeline, found bool) {
	remembered := reg.rememberedSeries(ctx)
	for _, timeline := range timelines {
		isRemembered := slices.ContainsFunc(timeline.Series, func(series uint64) bool { return remembered[series] })
		if timeline.Began > own.Began && isRemembered {
			own = timeline
		}
	}

	// A later series in the timeline means that the disks were reverted to a time when their backup
	// was not there.
	wasUsedSince := !remembered[own.Latest.Series]
	return own, own.Began != 0 && !wasUsedSince
}

// rememberedSeries returns the series that the catalog or a reachable node remembers.
func (reg *Registry) rememberedSeries(ctx context.Context) map[uint64]bool {
	var all []uint64
	for _, location := range local.LocationsOf(reg.Host.View()) {
		all = append(all, location.Series)
	}
	for _, peer := range historyService.Gather(ctx, reg.Host, reg.Host.Reached(), HistoryState{}) {
		all = append(all, peer.Followed...)
	}
	return setOf(all)
}

// moveTo points t at the folder of a timeline.
func (reg *Registry) moveTo(t *local.Target, timeline wire.ClusterID) {
	t.TimelineID, t.Settings.Timeline = timeline, timeline.String()
	if timeline == reg.Cluster() {
		t.Settings.Timeline = ""
	}
}

// Register stores the two objects by which readers find the backup, the marker and the series
// entry, if they are missing. It reports whether either was missing.
func (reg *Registry) Register(ctx context.Context, t *local.Target) (missing bool, _ error) {
	timelines, err := contents.FindTimelines(ctx, t.Bucket)
	if err != nil {
		return false, err
	}
	var keys []string
	if !slices.Contains(timelines[t.TimelineID].Series, t.Settings.Series) {
		at := reg.timeForSeries(ctx, t, timelines)
		entry := records.SeriesEntry{
			Timeline: t.TimelineID,
			Cluster:  reg.Cluster(),
			Series:   t.Settings.Series,
			Time:     at,
		}
		keys = append(keys, entry.Key())
	}
	if !timelines[t.TimelineID].HasMarker {
		keys = append(keys, records.ClusterKey(t.TimelineID))
	}
	for _, key := range keys {
		err = errors.Join(err, t.Bucket.Put(ctx, key, strings.NewReader(reg.Host.View().Identity.ClusterName)))
	}
	return len(keys) > 0, err
}

// timeForSeries returns the time for a new series entry of t's timeline. These times put the
// timelines and their series in order. So the result is later than all that may precede the series,
// even if a clock was set back since, as by the revert of a virtual machine.
func (reg *Registry) timeForSeries(
	ctx context.Context,
	t *local.Target,
	timelines map[wire.ClusterID]contents.FoundTimeline,
) int64 {
	// A slow listing must not delay the backup, so the times of the objects are best effort.
	ctx, cancel := context.WithTimeout(ctx, contents.ShipInterval)
	defer cancel()
	now := time.Now().UnixMilli()
	at, isNewTimeline := now, timelines[t.TimelineID].Began == 0
	for _, timeline := range timelines {
		if timeline.Cluster == reg.Cluster() {
			at = max(at, timeline.Latest.Time+1)
		}
		if !isNewTimeline {
			continue
		}
		// Readers take a timeline of another cluster for a predecessor only if it ended before this
		// one began (see contents.FindLineage).
		isSetBack := timeline.Cluster == reg.Cluster() && timeline.Latest.Time > now
		isNamesake := timeline.Cluster != reg.Cluster() &&
			timeline.Name(ctx, t.Bucket) == reg.Host.View().Identity.ClusterName
		if isSetBack || isNamesake {
			times, _ := timeline.Times(ctx, t.Bucket)
			at = max(at, slices.Max(append(times, 0))+1)
		}
	}
	return at
}

// EnsureRegistered calls Register before anything is uploaded to t's timeline, unless that is the
// cluster's first. beginTimeline also tries to register the timeline, but the bucket may have been
// down then. Without the series entry, a restore would take the previous timeline for the latest.
// If the entry is lost later, the periodic audit notices.
func (reg *Registry) EnsureRegistered(ctx context.Context, t *local.Target) (err error) {
	if t.Registered || t.Settings.Timeline == "" {
		return nil
	}
	// If anything was uploaded to this timeline, it was registered before that.
	if _, shipped := reg.positions.All(); len(shipped) == 0 {
		ctx, cancel := context.WithTimeout(ctx, local.ProbeTimeout)
		defer cancel()
		_, err = reg.Register(ctx, t)
	}
	t.Registered = err == nil
	return err
}

// beginTimeline continues the backup in a new timeline, whose id is next. It is called when t's
// folder may hold writes that the cluster lost. The old folder is kept, so those writes are not
// overwritten.
func (reg *Registry) beginTimeline(ctx context.Context, t local.Target, next wire.ClusterID) error {
	ctx, cancel := context.WithTimeout(ctx, local.ProbeTimeout)
	defer cancel()
	// Do nothing if the backup's settings changed meanwhile.
	err := inside.CatchUp(ctx, reg.Host, catalogsync.ModeOf(ctx))
	if err != nil || !reg.Host.View().Backup().Equal(t.Settings) {
		return err
	}

	left := t.TimelineID
	reg.moveTo(&t, next)
	t.Settings.Series = local.NewSeries()
	t.Settings.Continues = 0
	if err := inside.Admin(reg.Host).SetBackup(ctx, t.Settings); err != nil {
		return err
	}

	reg.Log.Warn("the backup starts a new timeline, and keeps the earlier one", "life", t.Settings.Timeline)
	_, err = reg.Register(ctx, &t) // If this fails, EnsureRegistered does it later.
	// If group 0 was ever recovered, put a note into the old folder. It says that the cluster left
	// that folder, and names the epoch of the last recovery (see reconciler.go).
	if r := reg.Host.View().Recovery(); err == nil && r.Epoch != 0 {
		err = t.Bucket.Put(ctx, records.LeftKey(left, r.Epoch), local.MarkerContent())
	}
	return err
}
