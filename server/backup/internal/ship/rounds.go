package ship

import (
	"cmp"
	"context"
	"maps"
	"slices"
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

// Rounds is the loop that uploads this node's new data. Every shipInterval it checks that the node
// may write to the folder, and then uploads one pack and starts the snapshots that are due. It does
// nothing while the cluster has no backup.
type Rounds struct {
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

// watchCatalog reacts to the changes that the next round would see too late. It records when a
// restored keyspace gets its name, and asks for a round when a node is given up.
func (r *Rounds) watchCatalog() {
	was := r.Host.View()
	for view := range r.Host.Topology(r.Ctx) {
		r.packer.noteNamings(was, view)
		// Nodes that have just been given up must get their markers soon.
		if len(view.Recovery().Gone) > len(was.Recovery().Gone) {
			r.trigger.requestRound()
		}
		was = view
	}
}

// run does a round every shipInterval, and immediately if the last round has left something over.
// It also polls, so that a round comes early in two cases: the node has started but could not ship
// yet, or it has become the leader of a keyspace with a backlog. Without that, the changes from
// before a node's failure would wait for a second interval.
func (r *Rounds) run() {
	defer r.Cancel()
	defer func() { r.target.Close() }()
	ticks := time.NewTicker(contents.ShipInterval)
	defer ticks.Stop()

	file := progress.PositionsFileState{Version: r.positions.Version()}
	r.waiting = r.positions.Series.Load() != 0
	for last := false; !last; {
		done := func() {}
		var poll <-chan time.Time
		if r.waiting || len(r.packer.ledElsewhere) > 0 {
			poll = time.After(local.PollInterval)
		}

		select {
		case <-poll:
			if !r.waiting && !slices.ContainsFunc(r.packer.ledElsewhere, r.Leads) {
				continue
			}
		case <-ticks.C:
		case done = <-r.trigger.requests:
		case <-r.Stop:
			last = true
		case <-r.Ctx.Done():
			return
		}

		r.Guard.Try(guard.NoGroup, local.PanicLabel, func() {
			began := time.Now()
			// Repeat while there is more to ship, but let no request for a round wait for ever.
			for r.round(r.Ctx) {
				file = r.positions.StorePositions(file, false)
				if time.Since(began) >= progress.StoreInterval || syncutil.Sleep(r.Ctx, time.Millisecond) != nil {
					break
				}
			}
		})
		done()
		r.Guard.Try(guard.NoGroup, local.PanicLabel, func() { file = r.positions.StorePositions(file, last) })
	}
}

// round ships what is due, and reports whether there is more.
func (r *Rounds) round(ctx context.Context) (more bool) {
	view := r.Host.View()
	r.waiting, r.packer.ledElsewhere = false, nil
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

	// Each upload checks the heartbeat too. This spares the work, and puts off the listing of the
	// folder until its last writer has stopped.
	if timeline.RefusalOf(r.heartbeats.LastSighting(r.target).Watch) != nil {
		r.waiting = true
		return false
	}

	// Shut the lost nodes out first. A failure must not hold up checkHistory, without which the
	// retention could not free a full bucket.
	markErr := r.gone.ShutOutGone(ctx, r.target)

	// Ship nothing until the folder is known to hold this cluster's history (ownsFolder). The check
	// can make the cluster change to another folder, so the settings are compared again after it.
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

// findNew marks the keyspaces that have changed in the catalog, so that the next pack checks them.
// That is needed because a new keyspace must get a base even if it is never written to. findNew
// also forgets what is recorded about deleted keyspaces.
func (r *Rounds) findNew(view *catalog.View) {
	now, deleted := time.Now().UnixMilli(), false
	for g := range view.ChangedSince(r.seen) {
		deleted = deleted || g.Deleted
		if g.Name != "" && g.Hosted(r.Host.NodeID()) {
			r.positions.MarkPending(g.ID, cmp.Or(r.seenAt, now))
		}
	}
	r.seen, r.seenAt = view, now
	if deleted {
		r.positions.Forget(func(id flotilla.GroupID) bool { return contents.IsDeleted(view, id) })
		r.audits.forget(func(id flotilla.GroupID) bool { return contents.IsDeleted(view, id) })
		maps.DeleteFunc(r.packer.gaps, func(id flotilla.GroupID, _ flotilla.Index) bool {
			return contents.IsDeleted(view, id)
		})
	}
}
