package local

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/saved"
	"flotilla/server/backup/internal/contents"
)

// A node answers a question about the backup quickly if it can use the inventory, a stored list of
// the objects that matter. Otherwise it must list the backup, which can take longer than any
// request may. So the work runs in the background, as a job:
//
//  1. A request starts the job, and waits for it.
//  2. If the request runs out of time, it parks the job and reports the progress so far. A parked
//     job keeps running, and is stored under its question, a text that identifies the request.
//  3. The client sends the same request again, which finds the job and continues to wait for it.
//
// A parked job that no request asks for within parkTimeout is cancelled.

const (
	// parkTimeout is how long a parked job waits for the next request. It thus also bounds the age
	// of a result that a request can pick up.
	parkTimeout = 3 * contents.ShipInterval
	// silenceTimeout is how long a request waits for a job that makes no progress, even if its
	// deadline is later.
	silenceTimeout = contents.StallTimeout + contents.OutageTimeout
)

// listingJob computes one answer of type T in the background. The fields answer and err are valid
// once done is closed.
type listingJob[T any] struct {
	cancel context.CancelFunc
	// listed counts the objects listed so far, plus the listings that ended.
	listed atomic.Uint64
	// expiry cancels the job while it is parked.
	expiry *time.Timer

	done   chan struct{}
	answer T
	err    error
}

// ListingJobs holds the parked jobs of one kind, by their questions. The zero value is ready to
// use.
type ListingJobs[T any] struct {
	mu     sync.Mutex
	parked map[string]*listingJob[T]
}

// Await returns the answer that work finds in the backup b. question must include everything that
// the answer depends on, because a parked job with the same question is used instead of work.
//
// Await returns a little before ctx ends. If the job is still running then, and the bucket answered
// at least once, the error is an *ops.StillListing, and the caller should call again.
func (jobs *ListingJobs[T]) Await(
	ctx context.Context,
	n *Node,
	b catalog.Backup,
	question string,
	work func(context.Context) (T, error),
) (none T, _ error) {
	job := jobs.unpark(question)
	if job == nil {
		job = beginListingJob(n, work)
	}

	ctx, cancel := withTimeToAnswer(ctx)
	defer cancel()
	for ctx.Err() == nil {
		listed := job.listed.Load()
		select {
		case <-job.done:
			return job.answer, job.err
		case <-ctx.Done():
		case <-time.After(silenceTimeout):
			if job.listed.Load() == listed {
				cancel()
			}
		}
	}

	// The request cannot wait any longer. If the bucket answered before, silence means that a
	// request to it is under way, and the client decides how long that may take.
	if job.listed.Load() == 0 {
		job.cancel()
		return none, n.tooSlow(b)
	}
	jobs.park(question, job)
	return none, &ops.StillListing{Node: n.Host.NodeID(), Location: b.To, Objects: job.listed.Load()}
}

func beginListingJob[T any](n *Node, work func(context.Context) (T, error)) *listingJob[T] {
	ctx, cancel := context.WithCancel(n.Ctx)
	job := &listingJob[T]{cancel: cancel, done: make(chan struct{})}
	ctx = saved.WithProgress(ctx, func(objects uint64) { job.listed.Add(objects) })

	n.Tasks.Go(func() {
		defer close(job.done)
		defer cancel()
		job.answer, job.err = work(ctx)
	})
	return job
}

// park stores a job for the next request with the same question. If a job is parked for that
// question already, it cancels the new one.
func (jobs *ListingJobs[T]) park(question string, job *listingJob[T]) {
	jobs.mu.Lock()
	defer jobs.mu.Unlock()
	if jobs.parked == nil {
		jobs.parked = map[string]*listingJob[T]{}
	}
	if jobs.parked[question] != nil {
		job.cancel()
		return
	}

	jobs.parked[question] = job
	job.expiry = time.AfterFunc(parkTimeout, func() {
		jobs.mu.Lock()
		defer jobs.mu.Unlock()
		if jobs.parked[question] == job {
			delete(jobs.parked, question)
			job.cancel()
		}
	})
}

// unpark removes and returns the job that is parked for a question. It returns nil if there
// is none.
func (jobs *ListingJobs[T]) unpark(question string) *listingJob[T] {
	jobs.mu.Lock()
	defer jobs.mu.Unlock()
	job := jobs.parked[question]
	if job != nil {
		job.expiry.Stop()
		delete(jobs.parked, question)
	}
	return job
}
