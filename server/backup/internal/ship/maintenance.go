package ship

import (
	"context"
	"errors"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/internal/inside"
	"flotilla/internal/util/syncutil"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/progress"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/storage"
	"flotilla/server/backup/internal/timeline"
)

const (
	// retentionInterval is how often the retention is applied, which lists the whole bucket. It is
	// shortened to a quarter of the retention period if that is less.
	retentionInterval = 6 * time.Hour
	// A failed task is repeated after minRetryDelay, and the delay doubles with each failure. While
	// the bucket throttles requests, the delay grows only to MaxThrottledDelay. That limit is low
	// because the warning about the task ends only with a successful run. The frequent retries cost
	// little, since a throttled run gives up at its first request.
	minRetryDelay     = 3 * contents.ShipInterval
	MaxThrottledDelay = time.Minute
)

// periodicTask is the schedule of work that is repeated at an interval, but only after a change.
// The caller keeps a counter of changes, and passes its value to due and finish.
type periodicTask struct {
	last time.Time
	// changeCount is the counter's value at the last run. done says that the last run succeeded.
	changeCount uint64
	done        bool
	// retryDelay is 0 unless the last run failed.
	retryDelay time.Duration
}

// due reports whether the task should run now. The interval must have passed, or retryDelay if that
// is set and shorter. And unless a run is still owed (done is false), something must have changed.
func (c *periodicTask) due(interval time.Duration, changeCount uint64) bool {
	if c.retryDelay != 0 {
		interval = min(interval, c.retryDelay)
	}
	return time.Since(c.last) >= interval && (!c.done || changeCount != c.changeCount)
}

// finish records the outcome of a run that saw changeCount changes.
func (c *periodicTask) finish(changeCount uint64, err error) {
	delay := min(max(2*c.retryDelay, minRetryDelay), retentionInterval)
	if err == nil {
		delay = 0
	} else if errors.Is(err, storage.ErrThrottled) {
		delay = min(delay, MaxThrottledDelay)
	}
	*c = periodicTask{last: time.Now(), changeCount: changeCount, done: err == nil, retryDelay: delay}
}

// maintenance schedules the coordinator's work on the whole folder: sorting, the retention and
// audits. Without sorting the packs would pile up, and slow down every restore and every cold
// start, which read the index of each pack. That is why an acting coordinator stands in while group
// 0 has no leader.
//
// A network partition can give each side a coordinator. That costs only extra requests. An acting
// coordinator never applies the retention, because it cannot know that its settings are the newest.
type maintenance struct {
	*local.Node
	positions  *progress.Positions
	forks      *timeline.ForkDetector
	gate       *timeline.Gate
	gone       *timeline.GoneNodes
	leftBehind *timeline.LeftBehind
	reconciler *timeline.Reconciler
	audits     *audits
	auditor    *auditor
	retention  *retention
	rewrites   *rewrites
	saver      *snapshotSaver
	sorter     *sorter
}

// runMaintenance runs the tasks while this node is the coordinator, and returns when the Shipper
// stops. A task is repeated at an interval, but only if something was shipped since its last run. A
// new coordinator runs each task once in any case, because it does not know what its predecessor
// left undone.
func (mt *maintenance) runMaintenance() {
	var schedule maintenanceSchedule
	started, overdueChecked := time.Now(), time.Now()
	sealChecked := false
	for syncutil.Sleep(mt.Ctx, contents.ShipInterval) == nil {
		// Read the wall clock, which dates the uploads, so that the retention learns of its steps.
		inside.Admin(mt.Host).Clock().Now()
		view := mt.Host.View()
		// Any node sorts in place of a coordinator that fails to do so for too long.
		if time.Since(overdueChecked) >= local.SortInterval {
			overdueChecked = time.Now()
			mt.SortIfOverdue(view.Backup())
		}
		if !sealChecked && time.Since(started) >= SealCheckDelay {
			sealChecked = true
			mt.auditor.checkSealAfterStart(view)
		}
		settings := view.Backup()
		mt.rewrites.retryRewrites(settings)
		if !mt.IsCoordinator() || settings.IsZero() || !settings.Equal(schedule.settings) {
			schedule.restart(settings)
			mt.forgetMaintenanceResults()
			continue
		}

		// Wait until the folder is known to hold this cluster's history, and no fork of it.
		if !mt.forks.OwnsFolder() {
			continue
		}
		// After a recovery from a lost quorum, the backup may have continued in a new folder, so
		// track the data that is left behind in the earlier one. And before any task changes the
		// present folder, check that it agrees with the recovered catalog.
		mt.leftBehind.WatchLeftBehind(view, mt.audits.isWanted())
		if !mt.reconciler.IsReconciled(view) {
			mt.gate.RunWork(local.WorkAuditing, schedule.settings, func(ctx context.Context, t *local.Target) error {
				return mt.reconciler.Reconcile(ctx, t, view)
			})
			continue
		}

		mt.watchGone(view)
		if mt.forks.OwnsFolder() {
			mt.runDueTasks(&schedule)
		}
	}
}

// maintenanceSchedule says when the tasks of runMaintenance are due.
type maintenanceSchedule struct {
	// settings are the backup's settings for which the schedule was made.
	settings           catalog.Backup
	sorting, retention periodicTask
	audits             auditSchedule
	// expiry is the time at which an object becomes too old, so that the retention must run even if
	// nothing is shipped. It is zero if there is no such time.
	expiry time.Time
}

// restart begins the schedule anew. The tasks are backdated so that their first run is due in five
// minutes. If they waited a whole interval, frequent changes of the coordinator could postpone them
// forever.
func (m *maintenanceSchedule) restart(settings catalog.Backup) {
	const firstRunAfter = local.SortInterval / 6
	m.settings = settings
	m.sorting = periodicTask{last: time.Now().Add(firstRunAfter - local.SortInterval)}
	m.retention = periodicTask{last: time.Now().Add(firstRunAfter - retentionInterval)}
	m.audits = auditSchedule{periodicTask: m.retention}
}

// forgetMaintenanceResults forgets the errors and findings of earlier runs of the tasks.
func (mt *maintenance) forgetMaintenanceResults() {
	mt.WorkErrors.Record(local.WorkMaintenance, nil)
	mt.WorkErrors.Record(local.WorkAuditing, nil)
	mt.WorkErrors.Record(local.WorkLeftBehind, nil)
	mt.WorkErrors.Record(local.WorkGoneNodes, nil)
	mt.audits.clearFindings()
	mt.leftBehind.Forget()
}

// runDueTasks runs the sorting, the retention and the audit in that order, each only if it is due.
func (mt *maintenance) runDueTasks(m *maintenanceSchedule) {
	quarter := time.Duration(m.settings.KeepSeconds) * time.Second / 4
	shipments := mt.positions.Shipments()
	if m.sorting.due(min(local.SortInterval, quarter), shipments) {
		sort := mt.sorter.SortPacks
		// Only a retry also tries to free space, in case a full bucket or disk caused the failure.
		if m.sorting.retryDelay != 0 {
			sort = mt.sorter.sortOrFreeSpace
		}
		m.sorting.finish(shipments, mt.RunMaintenanceWork(m.settings, sort))
	}
	if !m.expiry.IsZero() && time.Now().After(m.expiry) {
		m.retention.done = false
	}

	// The deletion of a keyspace makes the retention due too: it changes the catalog, and saving
	// the catalog counts as a shipment.
	interval := min(retentionInterval, quarter)
	if m.sorting.done && mt.retention.mayApplyRetention() && m.retention.due(interval, shipments) {
		err := mt.RunMaintenanceWork(m.settings, func(ctx context.Context, t *local.Target) (err error) {
			m.expiry, err = mt.retention.Retain(ctx, t)
			return err
		})
		m.retention.finish(shipments, err)
	}
	mt.auditor.auditIfDue(&m.audits, m.settings, interval)
}

// RunMaintenanceWork runs a sorting or the retention through the gate, which records its error.
func (mt *maintenance) RunMaintenanceWork(
	settings catalog.Backup,
	do func(context.Context, *local.Target) error,
) error {
	return mt.gate.RunWork(local.WorkMaintenance, settings, do)
}

// SortIfOverdue sorts the packs if the acting coordinator does not, for example because it cannot
// reach the bucket. The age of the oldest pack shows whether sorting is overdue. The node with the
// second lowest id steps in when that age reaches one local.SortInterval, the third at two
// intervals, and so on.
func (mt *maintenance) SortIfOverdue(settings catalog.Backup) {
	rank := slices.Index(mt.Host.Reached(), mt.Host.NodeID())
	// The node with the rank 0 is the acting coordinator itself.
	if settings.IsZero() || rank == 0 || mt.CatalogHasLeader() || !mt.forks.OwnsFolder() {
		return
	}
	mt.RunMaintenanceWork(settings, func(ctx context.Context, t *local.Target) error {
		packs, err := contents.ListPacks(ctx, t.Bucket, t.TimelineID)
		if len(packs) == 0 {
			return err
		}
		oldest, _ := records.PackTime(packs[0].Key)
		if time.Since(time.UnixMilli(oldest)) < time.Duration(rank)*local.SortInterval {
			return nil
		}
		return mt.sorter.SortPacks(ctx, t)
	})
}
