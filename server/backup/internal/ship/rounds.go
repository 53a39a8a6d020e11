package ship

import (
	"cmp"
	"context"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/util/guard"
	"flotilla/internal/util/syncutil"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/progress"
	"flotilla/server/backup/internal/timeline"
)

// rounds is the loop that uploads this node's new data. Each round checks that the node may write
// to the folder, starts the snapshots that are due, and uploads one pack. It does nothing while the
// cluster has no backup.
type rounds struct {
	*local.Node
	positions  *progress.Positions
	forks      *timeline.ForkDetector
	forkCheck  *timeline.ForkCheck
	gate       *timeline.Gate
	gone       *timeline.GoneNodes
	heartbeats *timeline.Heartbeats
	registry   *timeline.Registry
	audits     *audits
	trigger    *roundTrigger
	packer     *packer
	saver      *snapshotSaver

	// The goroutine of run owns the remaining fields. target is where the rounds upload to.
	target *local.Target
	// seen is the catalog in which the rounds last looked for new keyspaces, at the time seenAt.
	seen   *catalog.View
	seenAt int64
	// waiting says that the last round could not upload yet, for a transient reason.
	waiting bool
}

// run does a round every contents.ShipInterval, and immediately if the last round left something
// over. It also polls, so that a round comes early in two cases: the node started but could not
// ship yet, or it became the leader of a keyspace with a backlog. Without that, the changes from
// before a node's failure would wait for a second interval.
func (r *rounds) run() {
	defer r.Cancel()
	defer func() { r.target.Close() }()
	ticks := time.NewTicker(contents.ShipInterval)
	defer ticks.Stop()

	r.waiting = r.positions.Series() != 0
	for last := false; !last; {
		done := func() {}
		var poll <-chan time.Time
		if r.waiting || r.packer.hasBacklogLedElsewhere() {
			poll = time.After(local.PollInterval)
		}

		select {
		case <-poll:
			if !r.waiting && !r.packer.hasInheritedBacklog() {
				continue
			}
		case <-ticks.C:
		case done = <-r.trigger.requested():
		case <-r.Stop:
			last = true
		case <-r.Ctx.Done():
			return
		}

		r.Guard.Try(guard.NoGroup, local.PanicLabel, func() {
			began := time.Now()
			// Repeat while there is more to ship, but let no request for a round wait for ever.
			for r.round(r.Ctx) {
				r.positions.Store(false)
				if time.Since(began) >= progress.StoreInterval || syncutil.Sleep(r.Ctx, time.Millisecond) != nil {
					break
				}
			}
		})
		done()
		r.Guard.Try(guard.NoGroup, local.PanicLabel, func() { r.positions.Store(last) })
	}
}

// round ships what is due, and reports whether there is more.
func (r *rounds) round(ctx context.Context) (more bool) {
	view := r.Host.View()
	r.waiting = false
	r.packer.beginRound()
	if r.positions.SyncSeries() != view.Backup().Series || !r.Host.Serving() {
		r.waiting = !view.Backup().IsZero()
		return false
	}
	if r.target == nil || !r.target.Settings.Equal(view.Backup()) {
		r.target.Close()
		r.target, r.seen, r.seenAt = nil, &catalog.View{}, 0
	}

	if view.Backup().IsZero() {
		// Without a backup, merging an empty state makes the fork detector forget the
		// former folder.
		r.forks.MergeHistoryState(timeline.HistoryState{})
		r.WorkErrors.Clear()
		return false
	}

	r.findNew(view)
	if r.target == nil {
		t, err := r.gate.OpenChecked(view.Backup())
		r.WorkErrors.Record(local.WorkShipping, err)
		if err != nil {
			return false
		}
		r.target = t
	}

	// Each upload checks the heartbeat too. Checking here saves building a pack, and puts off the
	// listing of the folder until its last writer stops.
	if timeline.RefusalOf(r.heartbeats.LastSighting(r.target).Watch) != nil {
		r.waiting = true
		return false
	}

	// Shut the lost nodes out first. A failure must not hold up CheckHistory, without which the
	// retention could not free a full bucket.
	markErr := r.gone.ShutOutGone(ctx, r.target)

	// Ship nothing until the folder is known to hold this cluster's history. The check can move the
	// cluster to another folder, so the settings are compared again after it.
	err := r.forkCheck.CheckHistory(ctx, r.target)
	if err != nil && ctx.Err() == nil {
		r.WorkErrors.Record(local.WorkShipping, err)
	}
	if !r.forks.OwnsFolder() || !r.Host.View().Backup().Equal(r.target.Settings) {
		r.waiting = err == nil
		return false
	}

	if err := cmp.Or(markErr, r.registry.EnsureRegistered(ctx, r.target)); err != nil {
		r.WorkErrors.Record(local.WorkShipping, err)
		return false
	}
	// Groups that are not keyspaces are saved as snapshots, in the background.
	r.saver.saveOtherGroups(r.target, view)
	return r.packer.ShipPack(ctx, r.target, view)
}

// findNew marks the keyspaces whose row in the catalog changed, so that the next pack checks them.
// A new keyspace must get a base even if it is never written to. findNew also forgets what is
// recorded about deleted keyspaces.
func (r *rounds) findNew(view *catalog.View) {
	now, deleted := time.Now().UnixMilli(), false
	for g := range view.ChangedSince(r.seen) {
		deleted = deleted || g.Deleted
		if g.Name != "" && g.Hosted(r.Host.NodeID()) {
			r.positions.MarkPending(g.ID, cmp.Or(r.seenAt, now))
		}
	}
	r.seen, r.seenAt = view, now
	if deleted {
		isDeleted := func(id flotilla.GroupID) bool { return contents.IsDeleted(view, id) }
		r.positions.Forget(isDeleted)
		r.audits.forget(isDeleted)
		r.packer.forget(isDeleted)
	}
}

// watchCatalog reacts to the changes that the next round would see too late. It records when a
// restored keyspace gets its name, and asks for a round when a node is given up.
func (r *rounds) watchCatalog() {
	was := r.Host.View()
	for view := range r.Host.Topology(r.Ctx) {
		r.packer.noteNamings(was, view)
		// Nodes that were just given up must get their markers soon.
		if len(view.Recovery().Gone) > len(was.Recovery().Gone) {
			r.trigger.requestRound()
		}
		was = view
	}
}
