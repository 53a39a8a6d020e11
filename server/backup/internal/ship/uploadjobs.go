package ship

import (
	"context"
	"maps"
	"sync"
	"time"

	"flotilla"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
)

// uploadJobs tracks the uploads that run in the background. A group has at most one such job.
//
// The Shipper uploads (ships) new data to the backup's bucket in short periodic rounds. Two kinds
// of objects are too large for a round, and get a job: the base of a large keyspace, which is a
// full copy of it, and the snapshot of a group that is not a keyspace.
//
// This file uses these terms of the package:
//   - A target is the destination of the backup, with its settings.
//   - An extent says which part of a group's history an object holds.
//   - A position says how far a group has been shipped. After an upload, announce records the new
//     position and tells the other nodes.
//   - An audit compares the bucket with what should be there. It sets Baseless for a group whose
//     base or snapshot is missing.
//   - A parent hash is stored with an object, so that objects of different histories are not
//     combined.
type uploadJobs struct {
	*local.Node

	Mu      sync.Mutex
	Running map[flotilla.GroupID]bool
	// failed has the time at which a group's last job has failed.
	failed map[flotilla.GroupID]time.Time
}

const (
	// maxJobs is the most jobs that a node runs concurrently. Each takes up to 64 MiB of memory. A
	// job that saves the catalog may exceed the limit.
	maxJobs = 2
	// An upload may take jobTimeout, plus one second for each slowestUpload bytes.
	jobTimeout    = 2 * time.Minute
	slowestUpload = 256 << 10
	// snapshotTimeout is the time limit for saving a group that is not a keyspace. It is fixed,
	// because the size of such a group is not known in advance.
	snapshotTimeout = time.Hour
	// jobBackoff is how long a group waits after its job has failed, so that it does not starve
	// the others.
	jobBackoff = 4 * contents.ShipInterval
)

func (j *uploadJobs) has(g flotilla.GroupID) bool {
	j.Mu.Lock()
	defer j.Mu.Unlock()
	return j.Running[g]
}

// areIdle reports whether no job runs, and none is about to be retried. A failed job is retried
// after jobBackoff. If twice that time has passed without a retry, the job is not needed any more.
func (j *uploadJobs) areIdle() bool {
	j.Mu.Lock()
	defer j.Mu.Unlock()
	for _, at := range j.failed {
		if time.Since(at) < 2*jobBackoff {
			return false
		}
	}
	return len(j.Running) == 0
}

// beginJob runs do in the background as the job of group g. work names the kind of job in reports
// of errors.
//
// It does nothing if g has a job already. Unless g is group 0, it also does nothing if g's last job
// has just failed, or if too many jobs run. The next round then tries again.
func (j *uploadJobs) beginJob(g flotilla.GroupID, work string, timeout time.Duration, do func(context.Context) error) {
	j.Mu.Lock()
	defer j.Mu.Unlock()
	if j.Running == nil {
		j.Running = map[flotilla.GroupID]bool{}
		j.failed = map[flotilla.GroupID]time.Time{}
	}
	mustWait := len(j.Running) >= maxJobs || time.Since(j.failed[g]) < jobBackoff
	if j.Running[g] || (mustWait && g != wire.MetadataGroup) {
		return
	}

	j.Running[g] = true
	maps.DeleteFunc(j.failed, func(_ flotilla.GroupID, at time.Time) bool {
		return time.Since(at) >= jobBackoff
	})
	j.Tasks.Go(func() {
		ctx, cancel := context.WithTimeout(j.Ctx, timeout)
		defer cancel()
		err := j.Guard.RunUnlessSuspended(g, work, func() error { return do(ctx) })
		if j.Ctx.Err() == nil {
			j.WorkErrors.Record(work, err)
		}
		j.Mu.Lock()
		defer j.Mu.Unlock()
		delete(j.Running, g)
		delete(j.failed, g)
		if err != nil {
			j.failed[g] = time.Now()
		}
	})
}
