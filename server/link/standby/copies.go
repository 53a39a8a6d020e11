package standby

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"
)

// copyQueue copies keyspaces to a standby cluster in the background. It is safe for concurrent use.
//
// A standby keeps a copy of each keyspace of a source cluster. A link makes one keyspace follow its
// source. Making a link begins with copying all the keyspace's data, which can take long. The
// standby must also repeat other changes of the source, such as revocations of certificates, and
// those must not wait for a copy. So it only tells the queue which keyspaces lack a link, by
// calling setWanted, and up to maxCopies workers make the links. A keyspace that fails is tried
// again by a later call of setWanted, after a backoff.
type copyQueue struct {
	// follow makes one link, and returns when its copy is complete.
	follow  func(ctx context.Context, name string) error
	workers sync.WaitGroup

	mu      sync.Mutex
	waiting []string
	running map[string]bool
	// liveWorkers is the number of workers that have not ended.
	liveWorkers int
	failures    map[string]failure
}

// failure is the last failure to make a keyspace's link, and its backoff.
type failure struct {
	err     error
	backoff time.Duration
	retryAt time.Time
}

func newCopyQueue(follow func(context.Context, string) error) *copyQueue {
	return &copyQueue{follow: follow, running: map[string]bool{}, failures: map[string]failure{}}
}

// setWanted sets the keyspaces that need a link, and starts workers for them. It leaves out those
// that are in their backoff. Links that are already being made go on until ctx ends. names must be
// sorted.
func (q *copyQueue) setWanted(ctx context.Context, names []string) {
	q.mu.Lock()
	defer q.mu.Unlock()
	// Forget the failures of keyspaces that need no link any more.
	maps.DeleteFunc(q.failures, func(name string, _ failure) bool {
		_, wanted := slices.BinarySearch(names, name)
		return !wanted && !q.running[name]
	})
	q.waiting = slices.DeleteFunc(slices.Clone(names), func(name string) bool {
		return q.running[name] || time.Now().Before(q.failures[name].retryAt)
	})
	// Start a worker for each keyspace that is running or waiting, up to maxCopies.
	for ; q.liveWorkers < min(maxCopies, len(q.running)+len(q.waiting)); q.liveWorkers++ {
		q.workers.Go(func() {
			for name := q.next(ctx); name != ""; name = q.next(ctx) {
				q.finish(name, q.follow(ctx, name))
			}
		})
	}
}

// next returns the keyspace for a worker, or "" if the worker is to end.
func (q *copyQueue) next(ctx context.Context) (name string) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.waiting) == 0 || ctx.Err() != nil {
		q.liveWorkers--
		return ""
	}
	name, q.waiting = q.waiting[0], q.waiting[1:]
	q.running[name] = true
	return name
}

// finish records the outcome of a try to make a keyspace's link. A failure doubles the backoff,
// within minRetry and maxRetry.
func (q *copyQueue) finish(name string, err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	delete(q.running, name)
	if err == nil {
		delete(q.failures, name)
		return
	}
	backoff := min(max(2*q.failures[name].backoff, minRetry), maxRetry)
	q.failures[name] = failure{err, backoff, time.Now().Add(backoff)}
}

// busy reports whether a link is being made.
func (q *copyQueue) busy() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.liveWorkers > 0
}

// failed returns the keyspaces whose last try has failed, sorted, and the error of the first.
func (q *copyQueue) failed() (names []string, first error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	names = slices.Sorted(maps.Keys(q.failures))
	if len(names) > 0 {
		first = q.failures[names[0]].err
	}
	return names, first
}
