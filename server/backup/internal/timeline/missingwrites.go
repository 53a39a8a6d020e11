package timeline

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"flotilla/catalog"
	"flotilla/internal/util/guard"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
)

// This file keeps track of the writes that an earlier timeline of the backup has and the cluster
// lacks (DESIGN.md#writes-left-behind). It does not matter why that timeline was left: a revert of
// all disks, a recovery, a restore of the cluster or a new bootstrap. The leader of group 0 does
// the work:
//
//  1. It lists each earlier timeline once, and notes where its groups end (missingwritesends.go).
//  2. It judges those ends against the Raft logs (missingwritesjudge.go), and drops the ones that
//     the cluster has. That must happen soon, because the logs are compacted.
//  3. It stores what remains in the present timeline's folder (missingwritesrecord.go), where later
//     leaders and later timelines find it.
//  4. Status warns until the operator settles an entry, or its data has left the bucket
//     (missingwritesreport.go).
//
// The locations that the backup has left get the same treatment (formerlocations.go).
//
// Nothing of an earlier timeline expires, so the writes stay for as long as the warning does.

const (
	// A timeline with lacking writes is listed again, to see whether they were purged. The pause
	// begins at leftBehindInterval, and grows to 1/relistShare of the time for which the node has
	// watched, up to maxRelistPause.
	relistShare    = 10
	maxRelistPause = time.Hour
)

// MissingWrites is what the leader of group 0 knows of the lacking writes.
type MissingWrites struct {
	*local.Node
	forks      *ForkDetector
	gate       *Gate
	leftBehind *LeftBehind
	reconciler *Reconciler
	search     *lossSearch

	// shown is the record for readers, or nil. A record never changes once it is stored here.
	// shownFor is the backupLocation to which it belongs.
	shown    atomic.Pointer[missingWritesRecord]
	shownFor atomic.Value

	// turn is a lock that guards the other fields, and is held during a review. It is a channel so
	// that a caller can give up.
	turn chan struct{}
	// record belongs to the folder of settings. It is current if this node has read it from there
	// since it became the leader, and has stored its changes. Otherwise it serves only to follow a
	// move of the backup.
	record    missingWritesRecord
	settings  catalog.Backup
	isCurrent bool
	// loadedAt is when the record was read, and listedAt when its timelines were last listed.
	loadedAt, listedAt time.Time
}

func (w *MissingWrites) lock(ctx context.Context) (unlock func(), _ error) {
	select {
	case w.turn <- struct{}{}:
		return func() { <-w.turn }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// isCurrentFor reports whether the record is that of the folder which settings name.
func (w *MissingWrites) isCurrentFor(settings catalog.Backup) bool {
	return w.isCurrent && local.BackupLocationOf(w.settings) == local.BackupLocationOf(settings)
}

func (w *MissingWrites) isRelistDue() bool {
	return len(w.record.Entries) > 0 && time.Since(w.listedAt) >= pauseAfter(time.Since(w.loadedAt))
}

// pauseAfter returns the pause before the next look at something that has been watched for so long.
func pauseAfter(watched time.Duration) time.Duration {
	return min(max(watched/relistShare, LeftBehindInterval), maxRelistPause)
}

// watchMissingWrites reviews the earlier timelines while this node leads group 0. It is no part of
// runMaintenance, where a long sorting would hold it up.
func (w *MissingWrites) watchMissingWrites() {
	for syncutil.Sleep(w.Ctx, contents.ShipInterval) == nil {
		unlock, err := w.lock(w.Ctx)
		if err != nil {
			return
		}
		func() {
			defer unlock()
			w.reviewMissingWritesIfDue()
		}()
	}
}

// reviewMissingWritesIfDue is one step of watchMissingWrites. The caller holds the lock.
func (w *MissingWrites) reviewMissingWritesIfDue() {
	settings := w.Host.View().Backup()
	if !w.Leads(wire.MetadataGroup) || settings.IsZero() {
		w.isCurrent = false
		w.shown.Store(nil)
		if !settings.IsZero() {
			w.record = missingWritesRecord{} // The leader may change it, so do not keep it.
		}
		w.WorkErrors.Record(local.WorkMissingWrites, nil)
		return
	}
	hasWork := w.record.hasUndecided() || w.isRelistDue() || !slices.Equal(w.record.Kept, w.keptAfter(w.record.Kept))
	if w.isCurrentFor(settings) && !hasWork {
		w.settings = settings // The series may have changed.
		w.WorkErrors.Record(local.WorkMissingWrites, nil)
		return
	}

	ctx, cancel := w.WhileFollowed(w.Ctx, settings)
	defer cancel()
	w.runReview(ctx, settings, nil)
}

// runReview is reviewMissingWrites for the background, whose errors status shows.
func (w *MissingWrites) runReview(ctx context.Context, settings catalog.Backup, edit missingWritesEdit) {
	err := w.Guard.Do(guard.NoGroup, local.WorkMissingWrites, func() error { return w.reviewMissingWrites(ctx, settings, edit) })
	if w.Ctx.Err() == nil && w.Host.View().Backup().Equal(settings) {
		w.WorkErrors.Record(local.WorkMissingWrites, err)
	}
}

// missingWritesEdit changes a record. If it returns true, the change counts only once it is stored.
type missingWritesEdit func(*missingWritesRecord) (mustBeStored bool)

// reviewMissingWrites brings the record up to date, and stores it if it has changed. edit, unless
// it is nil, may change it before that. The caller holds the lock.
func (w *MissingWrites) reviewMissingWrites(ctx context.Context, settings catalog.Backup, edit missingWritesEdit) error {
	t, err := w.gate.OpenChecked(settings)
	if err != nil {
		return err
	}
	defer t.Close()

	stored, next := w.record, w.record.clone()
	wasCurrent := w.isCurrentFor(settings)
	if !wasCurrent {
		stored, next, err = w.search.loadMissingWrites(ctx, t)
		if err != nil {
			return err
		}
		next.carry(w.record, w.settings, settings)
	} else if w.isRelistDue() && edit == nil {
		w.listedAt = time.Now()
		if err := w.search.dropVanished(ctx, t, &next); err != nil {
			return err
		}
	}
	if err := w.search.judgeUndecided(ctx, t, &next); err != nil {
		return err
	}
	mustBeStored := edit != nil && edit(&next)
	next.Kept = w.keptAfter(next.Kept)
	next.dropOutdated(w.Host.View())

	if !next.equal(stored) {
		err = next.store(ctx, t)
	}
	// A bucket that is full or read-only must not hide a loss. But it must not settle one.
	if err == nil || !mustBeStored {
		w.shown.Store(&next)
		w.shownFor.Store(local.BackupLocationOf(settings))
		w.record, w.settings, w.isCurrent = next, settings, err == nil
	}
	if err != nil {
		return err
	}
	if !wasCurrent {
		w.loadedAt, w.listedAt = time.Now(), time.Now()
	}
	return nil
}

// keptAfter brings missingWritesRecord.Kept up to date. A keyspace leaves it only by a deletion
// that is surely of this timeline. Reverted disks merely lack it, and a recovery may be about to
// leave the timeline.
func (w *MissingWrites) keptAfter(was []wire.GroupID) []wire.GroupID {
	view := w.Host.View()
	kept := slices.DeleteFunc(slices.Clone(was), func(id wire.GroupID) bool {
		return contents.IsDeleted(view, id) && w.reconciler.IsReconciled(view) && w.forks.knownHistory().Fork == ""
	})
	for g := range view.Live() {
		if g.IsKept() && g.Stage().HasLostName() && !slices.Contains(kept, g.ID) {
			kept = append(kept, g.ID)
		}
	}
	return kept
}
