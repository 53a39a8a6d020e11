package backup

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"flotilla/catalog"
	"flotilla/internal/util/guard"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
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
	*Node
	forks      *forkDetector
	gate       *Gate
	leftBehind *leftBehind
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
	return w.isCurrent && backupLocationOf(w.settings) == backupLocationOf(settings)
}

func (w *MissingWrites) isRelistDue() bool {
	return len(w.record.Entries) > 0 && time.Since(w.listedAt) >= pauseAfter(time.Since(w.loadedAt))
}

// pauseAfter returns the pause before the next look at something that has been watched for so long.
func pauseAfter(watched time.Duration) time.Duration {
	return min(max(watched/relistShare, leftBehindInterval), maxRelistPause)
}

// watchMissingWrites reviews the earlier timelines while this node leads group 0. It is no part of
// runMaintenance, where a long sorting would hold it up.
func (w *MissingWrites) watchMissingWrites() {
	for syncutil.Sleep(w.ctx, shipInterval) == nil {
		unlock, err := w.lock(w.ctx)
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
	settings := w.host.View().Backup()
	if !w.leads(wire.MetadataGroup) || settings.IsZero() {
		w.isCurrent = false
		w.shown.Store(nil)
		if !settings.IsZero() {
			w.record = missingWritesRecord{} // The leader may change it, so do not keep it.
		}
		w.workErrors.record(workMissingWrites, nil)
		return
	}
	hasWork := w.record.hasUndecided() || w.isRelistDue() || !slices.Equal(w.record.Kept, w.keptAfter(w.record.Kept))
	if w.isCurrentFor(settings) && !hasWork {
		w.settings = settings // The series may have changed.
		w.workErrors.record(workMissingWrites, nil)
		return
	}

	ctx, cancel := w.whileFollowed(w.ctx, settings)
	defer cancel()
	w.runReview(ctx, settings, nil)
}

// runReview is reviewMissingWrites for the background, whose errors status shows.
func (w *MissingWrites) runReview(ctx context.Context, settings catalog.Backup, edit missingWritesEdit) {
	err := w.guard.Do(guard.NoGroup, workMissingWrites, func() error { return w.reviewMissingWrites(ctx, settings, edit) })
	if w.ctx.Err() == nil && w.host.View().Backup().Equal(settings) {
		w.workErrors.record(workMissingWrites, err)
	}
}

// missingWritesEdit changes a record. If it returns true, the change counts only once it is stored.
type missingWritesEdit func(*missingWritesRecord) (mustBeStored bool)

// reviewMissingWrites brings the record up to date, and stores it if it has changed. edit, unless
// it is nil, may change it before that. The caller holds the lock.
func (w *MissingWrites) reviewMissingWrites(ctx context.Context, settings catalog.Backup, edit missingWritesEdit) error {
	t, err := w.gate.openChecked(settings)
	if err != nil {
		return err
	}
	defer t.close()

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
	next.dropOutdated(w.host.View())

	if !next.equal(stored) {
		err = next.store(ctx, t)
	}
	// A bucket that is full or read-only must not hide a loss. But it must not settle one.
	if err == nil || !mustBeStored {
		w.shown.Store(&next)
		w.shownFor.Store(backupLocationOf(settings))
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

// lossSearch finds the writes in earlier timelines that the cluster has lost. It keeps no results.
type lossSearch struct {
	*Node
	registry *Registry
}

// loadMissingWrites returns the record that the present timeline has stored, and that record with
// the entries of each earlier timeline that it does not cover yet.
func (s *lossSearch) loadMissingWrites(ctx context.Context, t *target) (stored, next missingWritesRecord, _ error) {
	found, err := findTimelines(ctx, t.bucket)
	if err != nil {
		return stored, next, err
	}
	stored, exists, err := readMissingWritesRecord(ctx, t.bucket, t.timelineID)
	if err != nil {
		return stored, next, err
	}

	own := found[t.timelineID]
	if own.began == 0 {
		// The timeline is not announced yet, or the announcement is lost.
		own = foundTimeline{id: t.timelineID, cluster: s.cluster(), began: s.registry.timeForSeries(ctx, t, found)}
	}
	if len(found) == 0 && t.settings.Timeline != "" {
		return stored, next, fmt.Errorf("%s has nothing of this cluster", t.settings.To)
	}
	since := time.Now().Add(-max(t.keep(), DefaultKeep)).UnixMilli()
	timelines, err := FindLineage(ctx, retryingBucket{t.bucket}, found, own, s.host.View().Identity.ClusterName, since)
	if err != nil {
		return stored, next, err
	}
	// The ids show the timelines before a recovery even if a clock was wrong.
	earlier := slices.Concat(timelines[1:], earlierTimelines(found, t.timelineID))
	// While the right disks were away, the nodes may have run as another cluster with the same id.
	var interludes []wire.ClusterID
	for _, timeline := range slices.SortedFunc(maps.Values(found), func(a, b foundTimeline) int { return cmp.Compare(a.began, b.began) }) {
		if timeline.cluster == s.cluster() && timeline.id != own.id && timeline.began > own.began {
			interludes = append(interludes, timeline.id)
		}
	}

	next = stored.clone()
	if !exists {
		next, err = s.inheritMissingWrites(ctx, t, earlier)
		if err != nil {
			return stored, next, err
		}
	}
	if err := s.addLostMoves(ctx, t.bucket, own, &next); err != nil {
		return stored, next, err
	}
	for _, id := range slices.Concat(earlier, interludes) {
		if slices.Contains(next.Covered, id) {
			continue
		}
		if err := s.addLostMoves(ctx, t.bucket, found[id], &next); err != nil {
			return stored, next, err
		}
		entries, err := s.listEnds(ctx, t, found[id])
		if err != nil {
			return stored, next, err
		}
		next.Covered = append(next.Covered, id)
		next.add(entries...)
	}
	return stored, next, nil
}

// inheritMissingWrites returns the record of the newest among the earlier timelines that has one.
// It leaves out the writes that the cluster has got back, as when the right disks have returned.
func (s *lossSearch) inheritMissingWrites(ctx context.Context, t *target, earlier []wire.ClusterID) (missingWritesRecord, error) {
	for _, id := range earlier {
		record, exists, err := readMissingWritesRecord(ctx, t.bucket, id)
		if err != nil {
			return record, err
		} else if !exists {
			continue
		}
		for i := range record.Entries {
			e := &record.Entries[i]
			e.Undecided = e.Undecided || (!e.IsOfWholeTimeline() && e.Location == "")
		}
		record.Kept = nil
		return record, nil
	}
	return missingWritesRecord{}, nil
}
