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

// uploadJobs runs the uploads that are too large for a round: the base of a large keyspace, and the
// snapshot of a group that is not a keyspace. At most one job runs for each group.
type uploadJobs struct {
	*local.Node

	mu      sync.Mutex
	running map[flotilla.GroupID]bool
	// failed records when a group's last job failed.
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
	// jobBackoff is how long a group waits after a failed job, so that it does not starve the
	// others.
	jobBackoff = 4 * contents.ShipInterval
)

func (j *uploadJobs) isRunning(g flotilla.GroupID) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.running[g]
}

// areIdle reports whether no job runs, and none is about to be retried. A failed job is retried
// after jobBackoff. If twice that time passes without a retry, the job is no longer needed.
func (j *uploadJobs) areIdle() bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, at := range j.failed {
		if time.Since(at) < 2*jobBackoff {
			return false
		}
	}
	return len(j.running) == 0
}

// Begin runs do in the background as the job of group g. work names the kind of job in reports of
// errors.
//
// It does nothing if a job of g is running. Unless g is group 0, it also does nothing if g's last
// job just failed, or if too many jobs run. The next round then tries again.
func (j *uploadJobs) Begin(g flotilla.GroupID, work string, timeout time.Duration, do func(context.Context) error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.running == nil {
		j.running = map[flotilla.GroupID]bool{}
		j.failed = map[flotilla.GroupID]time.Time{}
	}
	mustWait := len(j.running) >= maxJobs || time.Since(j.failed[g]) < jobBackoff
	if j.running[g] || (mustWait && g != wire.MetadataGroup) {
		return
	}

	j.running[g] = true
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
		j.mu.Lock()
		defer j.mu.Unlock()
		delete(j.running, g)
		delete(j.failed, g)
		if err != nil {
			j.failed[g] = time.Now()
		}
	})
}
