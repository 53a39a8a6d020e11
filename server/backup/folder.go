package backup

import (
	"cmp"
	"context"
	"errors"
	mathrand "math/rand/v2"
	"slices"
	"strings"
	"time"

	"flotilla/catalog"
	"flotilla/internal/inside"
	"flotilla/raft/wire"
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

// backupLocation identifies the folder that a backup goes to. Each timeline (one history of a
// cluster) has a folder of its own, so that two histories never mix. timeline is empty for the
// folder that is named after the cluster's id.
type backupLocation struct{ location, timeline string }

func backupLocationOf(b catalog.Backup) backupLocation {
	return backupLocation{bucketLocationOf(b).Canonical(), b.Timeline}
}

// newSeries returns a random id for a series. The id has 63 bits, and its lowest is set so that it
// is never 0.
func newSeries() uint64 { return mathrand.Uint64()>>1 | 1 }

// Registry chooses the timeline to which the cluster uploads, and announces it in the bucket.
type Registry struct {
	*Node
	positions *Positions
}

// chooseFolder chooses the folder for a backup that starts, or moves to another location. In order
// of preference, it takes:
//  1. the newest timeline at that location that the cluster remembers shipping to, unless another
//     history has gone on there;
//  2. the folder of the cluster's id, if no timeline has used that id;
//  3. a new timeline.
func (g *Registry) chooseFolder(ctx context.Context, t *target) error {
	timelines, err := findTimelines(ctx, t.bucket)
	if err != nil {
		return err
	}

	if own, found := g.findOwnTimeline(ctx, timelines); found {
		g.moveTo(t, own.id)
		return nil
	}

	// idInUse says that this cluster id has had a timeline in a folder that is not named after the
	// id.
	idInUse := false
	for id, timeline := range timelines {
		idInUse = idInUse || (timeline.cluster == g.cluster() && id != timeline.cluster)
	}
	has, err := hasHistory(ctx, t.bucket, g.cluster())
	if err != nil || (!has && !idInUse) {
		// Unless the listing has failed, no timeline has used the cluster's id. t keeps pointing at
		// the folder of that id.
		return err
	}
	g.moveTo(t, records.NewTimelineID())
	return nil
}

// findOwnTimeline returns the one of timelines in which a backup to their place would go on. That
// is the newest which has a series that the cluster remembers, unless another history has gone on
// there.
func (g *Registry) findOwnTimeline(ctx context.Context, timelines map[wire.ClusterID]foundTimeline) (own foundTimeline, found bool) {
	remembered := g.rememberedSeries(ctx)
	for _, timeline := range timelines {
		isRemembered := slices.ContainsFunc(timeline.series, func(series uint64) bool { return remembered[series] })
		if timeline.began > own.began && isRemembered {
			own = timeline
		}
	}

	// If the timeline has a later series, the disks were reverted while they had no backup there.
	wasUsedSince := !remembered[own.latest.Series]
	return own, own.began != 0 && !wasUsedSince
}

// rememberedSeries returns the series that the catalog or a reachable node remembers.
func (g *Registry) rememberedSeries(ctx context.Context) map[uint64]bool {
	var all []uint64
	for _, location := range locationsOf(g.host.View()) {
		all = append(all, location.Series)
	}
	for _, peer := range historyService.Gather(ctx, g.host, g.host.Reached(), historyState{}) {
		all = append(all, peer.Followed...)
	}
	return setOf(all)
}

// earlierTimelines returns the ids of the timelines in found from which the timeline descendant has
// arisen by one or more recoveries, newest first.
func earlierTimelines(found map[wire.ClusterID]foundTimeline, descendant wire.ClusterID) (ids []wire.ClusterID) {
	distance := func(id wire.ClusterID) int8 { return records.RecoveriesBetween(id, descendant) }
	for id := range found {
		if records.DescendsFrom(descendant, id) {
			ids = append(ids, id)
		}
	}
	slices.SortFunc(ids, func(a, b wire.ClusterID) int {
		return cmp.Or(cmp.Compare(distance(a), distance(b)), cmp.Compare(found[a].began, found[b].began))
	})
	return ids
}

// moveTo points t at the folder of a timeline.
func (g *Registry) moveTo(t *target, timeline wire.ClusterID) {
	t.timelineID, t.settings.Timeline = timeline, timeline.String()
	if timeline == g.cluster() {
		t.settings.Timeline = ""
	}
}

// register stores the two objects by which readers find the backup, the marker and the series
// entry, if they are missing. It reports whether either was missing.
func (g *Registry) register(ctx context.Context, t *target) (missing bool, _ error) {
	timelines, err := findTimelines(ctx, t.bucket)
	if err != nil {
		return false, err
	}
	var keys []string
	if !slices.Contains(timelines[t.timelineID].series, t.settings.Series) {
		at := g.timeForSeries(ctx, t, timelines)
		entry := records.SeriesEntry{Timeline: t.timelineID, Cluster: g.cluster(), Series: t.settings.Series, Time: at}
		keys = append(keys, entry.Key())
	}
	if !timelines[t.timelineID].hasMarker {
		keys = append(keys, records.ClusterKey(t.timelineID))
	}
	for _, key := range keys {
		err = errors.Join(err, t.bucket.Put(ctx, key, strings.NewReader(g.host.View().Identity.ClusterName)))
	}
	return len(keys) > 0, err
}

// timeForSeries returns the time for a new series entry of t's timeline. These times put the
// timelines and their series in order. So the result is later than all that may precede the series,
// even if a clock has been set back since, as at the revert of a virtual machine.
func (g *Registry) timeForSeries(ctx context.Context, t *target, timelines map[wire.ClusterID]foundTimeline) int64 {
	// A slow listing must not hold the backup up, so the times of the objects are best effort.
	ctx, cancel := context.WithTimeout(ctx, shipInterval)
	defer cancel()
	now := time.Now().UnixMilli()
	at, isNewTimeline := now, timelines[t.timelineID].began == 0
	for _, timeline := range timelines {
		if timeline.cluster == g.cluster() {
			at = max(at, timeline.latest.Time+1)
		}
		if !isNewTimeline {
			continue
		}
		// A timeline of another cluster precedes this one only if it has ended by then (see
		// lineage).
		isSetBack := timeline.cluster == g.cluster() && timeline.latest.Time > now
		isNamesake := timeline.cluster != g.cluster() && timeline.name(ctx, t.bucket) == g.host.View().Identity.ClusterName
		if isSetBack || isNamesake {
			times, _ := timeline.times(ctx, t.bucket)
			at = max(at, slices.Max(append(times, 0))+1)
		}
	}
	return at
}

// ensureRegistered calls register before anything is shipped to t's timeline. It does nothing for a
// cluster's first timeline. beginTimeline also tries to register the timeline, but the bucket may
// have been down then. Without the timeline's series entry, a restore would take the previous
// timeline for the latest. If the entry is lost afterwards, the periodic audit of the bucket
// notices.
func (g *Registry) ensureRegistered(ctx context.Context, t *target) (err error) {
	if t.registered || t.settings.Timeline == "" {
		return nil
	}
	// If anything has been shipped to this timeline, it was registered before that.
	if _, shipped := g.positions.all(); len(shipped) == 0 {
		ctx, cancel := context.WithTimeout(ctx, probeTimeout)
		defer cancel()
		_, err = g.register(ctx, t)
	}
	t.registered = err == nil
	return err
}

// beginTimeline continues the backup in a new timeline, whose id is next. It is called when the
// present folder, that of t, may hold writes that the cluster has lost. The old folder is kept, so
// those writes are not overwritten.
func (g *Registry) beginTimeline(ctx context.Context, t target, next wire.ClusterID) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	// Reading the settings brings the local catalog up to date. Do nothing if the backup's settings
	// have changed meanwhile.
	if _, err := g.host.Admin().Settings(ctx); err != nil || !g.host.View().Backup().Equal(t.settings) {
		return err
	}

	left := t.timelineID
	g.moveTo(&t, next)
	t.settings.Series = newSeries()
	t.settings.Continues = 0
	if err := inside.Admin(g.host).SetBackup(ctx, t.settings); err != nil {
		return err
	}

	g.log.Warn("the backup starts a new timeline, and keeps the earlier one", "life", t.settings.Timeline)
	_, err := g.register(ctx, &t) // If this fails, ensureRegistered does it later.
	// If group 0 was ever recovered, put a note into the old folder. It says that the cluster has
	// left that folder, and names the epoch of the last recovery (see reconcile.go).
	if r := g.host.View().Recovery(); err == nil && r.Epoch != 0 {
		err = t.bucket.Put(ctx, records.LeftKey(left, r.Epoch), strings.NewReader(formatTime(time.Now().UnixMilli())))
	}
	return err
}
