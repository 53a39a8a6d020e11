package timeline

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/records"
)

// PastNames finds out which free keyspace names still have data in the backup.
type PastNames struct {
	*local.Node
	search *contents.PastSearch
	// timelines lists the timelines that the last search found, the present one first.
	timelines atomic.Pointer[[]wire.ClusterID]
	jobs      local.ListingJobs[ops.Pasts]
}

// Past reports which of the requested names are free in the cluster, but have data in the backup.
// The objects of an earlier timeline never expire, so such a timeline counts only for one retention
// period after its end.
//
// If the backup cannot be read, the result says why, and lists the names that may have data. A
// search that is only slow continues in the next request (see local.ListingJobs). Past fails only
// if ctx ends.
func (p *PastNames) Past(ctx context.Context, q ops.PastRequest) (ops.Pasts, error) {
	view := p.Host.View()
	names := slices.DeleteFunc(slices.Clone(q.Keyspaces), func(name string) bool {
		_, exists := view.Keyspace(name)
		return exists
	})
	if view.Backup().IsZero() || len(names) == 0 {
		return ops.Pasts{}, nil
	} else if q.Unread != "" {
		// An earlier reply told the caller why the backup cannot be read. Do not wait for the
		// bucket again.
		return p.possiblePasts(view, names, q.Unread), nil
	}

	// A name that was taken and freed since the job began may have a new past.
	question := fmt.Sprint(view.Backup(), view.Recovery().Index, contents.DeletionMark(view), names)
	work := func(ctx context.Context) (ops.Pasts, error) { return p.readPast(ctx, view, names) }
	pasts, err := p.jobs.Await(ctx, p.Node, view.Backup(), question, work)
	if err == nil {
		return pasts, nil
	}
	pasts = p.possiblePasts(view, names, err.Error())
	pasts.Listed = ops.ListedSoFar(err)
	return pasts, ctx.Err()
}

// readPast opens the bucket, lists its timelines within contents.ShipInterval, and searches them
// for the names.
func (p *PastNames) readPast(ctx context.Context, view *catalog.View, names []string) (ops.Pasts, error) {
	var pasts ops.Pasts
	search := func(ctx context.Context, t *local.Target, found map[wire.ClusterID]contents.FoundTimeline) (err error) {
		pasts, err = p.searchPast(ctx, t, found, view, names)
		return err
	}
	if err := p.ReadTimelines(ctx, view.Backup(), contents.ShipInterval, search); err != nil {
		return ops.Pasts{}, err
	}
	return pasts, nil
}

// searchPast looks for the names in t's timeline, and in its predecessors within the retention
// period. found holds all timelines in the bucket.
func (p *PastNames) searchPast(
	ctx context.Context,
	t *local.Target,
	found map[wire.ClusterID]contents.FoundTimeline,
	view *catalog.View,
	names []string,
) (pasts ops.Pasts, _ error) {
	now := time.Now()
	own, registered := found[t.TimelineID]
	if !registered {
		// The bucket does not list the present timeline yet. Treat it as beginning now.
		own = contents.FoundTimeline{ID: t.TimelineID, Cluster: p.Cluster(), Began: now.UnixMilli()}
	}

	since := now.Add(-t.Keep()).UnixMilli()
	retrying := contents.RetryingBucket{Bucket: t.Bucket}
	timelines, err := contents.FindLineage(ctx, retrying, found, own, view.Identity.ClusterName, since)
	if err != nil {
		return pasts, err
	}

	p.timelines.Store(&timelines)
	written, err := p.search.Find(ctx, t.Bucket, timelines, names, func(name string) bool {
		return certauth.WasDeleted(view, name)
	})
	for _, name := range names {
		if w, has := written[name]; has {
			pasts.Keyspaces = append(pasts.Keyspaces, contents.DescribePast(w, name, t.TimelineID, view))
		}
	}
	return pasts, err
}

// possiblePasts returns the result of Past if the backup cannot be read, for the reason why. It
// lists the names that the catalog knows as deleted, or all names if there may be earlier
// timelines. So an outage of the bucket does not block new tenants in a cluster that never lost a
// keyspace.
func (p *PastNames) possiblePasts(view *catalog.View, names []string, why string) ops.Pasts {
	// Guess whether there are earlier timelines. The setting Timeline is empty unless the folder
	// with the cluster's id already held another history, so a valid id there suggests that there
	// are. If the last search began at the present timeline, its result replaces this guess.
	present, hasEarlierTimelines := records.ParseID(view.Backup().Timeline)
	if timelines := p.timelines.Load(); timelines != nil && (*timelines)[0] == cmp.Or(present, p.Cluster()) {
		hasEarlierTimelines = len(*timelines) > 1
	}

	pasts := ops.Pasts{Unread: why}
	for _, name := range names {
		if deleted := certauth.WasDeleted(view, name); deleted || hasEarlierTimelines {
			pasts.Keyspaces = append(pasts.Keyspaces, ops.PastKeyspace{
				Name:      name,
				Known:     fmt.Sprintf("the backup cannot tell (%.300s)", why),
				Restore:   "flotilla keyspace restore " + name,
				Deleted:   deleted,
				Uncertain: true,
			})
		}
	}
	return pasts
}
