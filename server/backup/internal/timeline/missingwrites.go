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

// Missing writes are writes that an earlier timeline contains and the cluster does not
// (DESIGN.md#writes-left-behind). It does not matter why that timeline was left: a revert of all
// disks, a recovery, a restore of the cluster or a new bootstrap. The leader of group 0 tracks
// them:
//
//  1. It lists each earlier timeline once, and notes where its groups end (missingwritesends.go).
//  2. It judges those ends against the Raft logs (missingwritesjudge.go), and drops the ones that
//     the cluster contains. That must happen soon, before the logs are compacted.
//  3. It stores what remains in the present timeline's folder (missingwritesrecord.go), where later
//     leaders and later timelines find it.
//  4. Status warns until the operator settles an entry, or its data is gone from the bucket
//     (missingwritesreport.go).
//
// The backup's former locations get the same treatment (formerlocations.go).
//
// Nothing in an earlier timeline expires, so the writes stay for as long as the warning does.

const (
	// A timeline with missing writes is listed again, to see whether they were purged. The pause
	// begins at LeftBehindInterval, and grows to 1/relistShare of the time that the node spent
	// watching, up to maxRelistPause.
	relistShare    = 10
	maxRelistPause = time.Hour
)

// MissingWrites keeps the record of missing writes up to date while this node leads group 0.
type MissingWrites struct {
	*local.Node
	forks      *ForkDetector
	gate       *Gate
	leftBehind *LeftBehind
	reconciler *Reconciler
	search     *lossSearch

	// shown is the record for readers, or nil. A record never changes once it is stored here.
	// shownFor is the local.Folder to which it belongs.
	shown    atomic.Pointer[missingWritesRecord]
	shownFor atomic.Value

	// turn is a lock that guards the fields below, and is held during a review. It is a channel so
	// that a caller can give up.
	turn chan struct{}
	// record belongs to the folder of settings. It is current if this node read it from there after
	// becoming the leader, and stored all its changes. Otherwise it serves only to follow a move of
	// the backup.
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

// shownRecordOf returns the record of the folder that settings name. It returns nil unless this
// node leads group 0 and has read that record.
func (w *MissingWrites) shownRecordOf(settings catalog.Backup) *missingWritesRecord {
	record := w.shown.Load()
	if w.shownFor.Load() != local.FolderOf(settings) {
		return nil
	}
	return record
}

// editIfLeading applies edit to the record and stores it, if this node still leads group 0. The
// change is shown even if it cannot be stored.
func (w *MissingWrites) editIfLeading(ctx context.Context, settings catalog.Backup, edit func(*missingWritesRecord)) {
	unlock, err := w.lock(ctx)
	if err != nil {
		return
	}
	defer unlock()
	if !w.Leads(wire.MetadataGroup) {
		return
	}
	w.runReview(ctx, settings, func(record *missingWritesRecord) (mustBeStored bool) {
		edit(record)
		return false
	})
}

// isCurrentFor reports whether the record is current, and belongs to the folder that settings name.
func (w *MissingWrites) isCurrentFor(settings catalog.Backup) bool {
	return w.isCurrent && local.FolderOf(w.settings) == local.FolderOf(settings)
}

func (w *MissingWrites) isRelistDue() bool {
	return len(w.record.Entries) > 0 && time.Since(w.listedAt) >= pauseAfter(time.Since(w.loadedAt))
}

// pauseAfter returns the pause before the next look at something that was watched for so long.
func pauseAfter(watched time.Duration) time.Duration {
	return min(max(watched/relistShare, LeftBehindInterval), maxRelistPause)
}

// watchMissingWrites reviews the earlier timelines while this node leads group 0. It runs apart
// from the maintenance loop, where a long sorting would delay it.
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

// runReview calls reviewMissingWrites for background work, and records its error for status.
func (w *MissingWrites) runReview(ctx context.Context, settings catalog.Backup, edit missingWritesEdit) {
	err := w.Guard.Do(guard.NoGroup, local.WorkMissingWrites, func() error {
		return w.reviewMissingWrites(ctx, settings, edit)
	})
	if w.Ctx.Err() == nil && w.Host.View().Backup().Equal(settings) {
		w.WorkErrors.Record(local.WorkMissingWrites, err)
	}
}

// missingWritesEdit changes a record. If it returns true, the change counts only once it is stored.
type missingWritesEdit func(*missingWritesRecord) (mustBeStored bool)

// reviewMissingWrites brings the record up to date, applies edit unless that is nil, and stores the
// record if it changed. The caller holds the lock.
func (w *MissingWrites) reviewMissingWrites(
	ctx context.Context,
	settings catalog.Backup,
	edit missingWritesEdit,
) error {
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
	// Show the record even if it was not stored, because a full or read-only bucket must not hide a
	// loss. But a loss counts as settled only once that is stored.
	if err == nil || !mustBeStored {
		w.shown.Store(&next)
		w.shownFor.Store(local.FolderOf(settings))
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

// keptAfter brings missingWritesRecord.Kept up to date. A keyspace leaves that list only through a
// deletion that certainly belongs to this timeline. On reverted disks the keyspace is merely
// absent, and after a recovery the cluster may be about to leave the timeline.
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
