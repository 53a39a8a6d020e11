package ship

import (
	"context"
	"errors"
	"time"

	"flotilla/catalog"
	"flotilla/internal/util/guard"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
)

// auditSchedule is the schedule of the audits at the coordinator.
type auditSchedule struct {
	periodicTask
	checkMarker periodicTask
}

// errIncomplete stands for an audit that found something missing. The schedule treats it as a
// failure, and so repeats the audit early.
var errIncomplete = errors.New("the folder is incomplete")

// auditIfDue runs an audit if one is due. That is after interval if anything was shipped, after
// contents.IdleAuditInterval otherwise, and whenever one was requested. Between audits it runs
// checkMarker, provided that the last audit succeeded.
func (a *auditor) auditIfDue(schedule *auditSchedule, settings catalog.Backup, interval time.Duration) {
	shipments := a.positions.Shipments()
	wanted := a.audits.takeRequest()
	due := wanted || schedule.due(interval, shipments) || time.Since(schedule.last) >= contents.IdleAuditInterval
	if !due {
		if schedule.done && schedule.checkMarker.due(local.MarkerCheckInterval, shipments) {
			schedule.checkMarker.finish(shipments, a.gate.RunWork(local.WorkAuditing, settings, a.checkMarker))
		}
		return
	}

	schedule.checkMarker.finish(shipments, nil)
	err := a.gate.RunWork(local.WorkAuditing, settings, a.Audit)
	if err == nil && len(a.audits.incompleteGroups()) > 0 {
		err = errIncomplete
	}
	schedule.finish(shipments, err)
	// The nodes ignore a failure that is older than local.SortInterval (audits.hasFailed), so
	// repeat a failed audit within that time.
	schedule.retryDelay = min(schedule.retryDelay, local.SortInterval)
}

// checkMarker is a cheap test for lost objects. Readers find this backup by two small objects, the
// marker and the series entry. They are its oldest objects, so a rule that expires objects removes
// them first. If one is gone, checkMarker stores it again and asks for an audit.
func (a *auditor) checkMarker(ctx context.Context, t *local.Target) error {
	missing, err := a.registry.Register(ctx, t)
	if missing {
		a.audits.want()
	}
	return err
}

// SealCheckDelay is how long after its start a node checks the seal. By then its catalog is
// current, and it reaches the coordinator.
const SealCheckDelay = time.Minute

// checkSealAfterStart asks the coordinator for an audit if the inventory of a directory is not
// sealed. Kubernetes breaks the seal when it hands a volume to a starting pod (fsGroup), and an
// idle cluster runs no sorting that would notice. A new coordinator audits anyway.
func (a *auditor) checkSealAfterStart(view *catalog.View) {
	settings := view.Backup()
	if settings.IsZero() || bucket.IsS3(settings.To) || a.IsCoordinator() {
		return
	}
	// An error is dropped. The sorting and the audit report a directory that cannot be read.
	t, err := a.Open(settings)
	if err != nil {
		return
	}
	defer t.Close()
	ctx, cancel := context.WithTimeout(a.Ctx, contents.OutageTimeout)
	defer cancel()
	var v *contents.Inventory
	err = a.Guard.Do(guard.NoGroup, local.WorkAuditing, func() (err error) {
		v, err = t.Reader().ReadInventory(ctx)
		return err
	})
	if errors.Is(err, contents.ErrInventoryUnusable) || (err == nil && !v.Complete) {
		a.audits.request(ctx, settings.Series)
	}
}
