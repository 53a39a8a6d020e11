package backup

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/recovery/saved"
	"flotilla/raft/wire"
)

// Without an inventory a comparison lists the whole backup, which can take longer than any request
// may. So it runs as a job. A request that runs out of time leaves the job parked and reports its
// progress, and the same request, sent again, goes on waiting for it.

const (
	// parkTimeout is how long a job waits for the next request. It also bounds the age of a result.
	parkTimeout = 3 * shipInterval
	// silenceTimeout ends a comparison that makes no progress, even if its request has time left.
	silenceTimeout = stallTimeout + outageTimeout
	// indexesKeptFor is how long the indexes that one comparison has read are kept for the next.
	indexesKeptFor = time.Minute
)

// compareJob is one comparison. The fields after done are valid once that is closed.
type compareJob struct {
	cancel context.CancelFunc
	// listed counts the objects so far, and progressed is when it last rose, or nil.
	listed     atomic.Uint64
	progressed atomic.Pointer[time.Time]
	// expiry cancels the job while it is parked.
	expiry *time.Timer

	done   chan struct{}
	result *comparison
	copies map[wire.GroupID]ops.BackupCopy
	err    error
}

// comparisons is what a node keeps between the comparisons of one recovery.
type comparisons struct {
	mu     sync.Mutex
	parked map[string]*compareJob
	// indexes has what was read of each life. Objects never change, so only the listings have to
	// be repeated. forget empties it.
	indexes map[wire.ClusterID]readIndexes
	forget  *time.Timer
	// named are the lives that the last review has named, after the recovery at namedAfter.
	named      []string
	namedAfter wire.Index
}

// readIndexes are the fields of the same names of a Reader. Nothing changes them once they
// are read.
type readIndexes struct {
	packs     map[string][]locatedSection
	inventory *inventory
}

// compare returns what the backup has of each of the groups. It returns before ctx ends, with an
// *ops.StillListing if another call would get further.
func (s *Shipper) compare(
	ctx context.Context,
	groups []survivors,
) (*comparison, map[wire.GroupID]ops.BackupCopy, error) {
	view := s.host.View()
	if view.Backup().IsZero() {
		return &comparison{view: view}, nil, nil
	}

	question := fmt.Sprint(view.Backup(), view.Recovery().Index, s.catalogHasLeader(), groups)
	job := s.comparisons.unpark(question)
	if job == nil {
		job = s.beginCompare(view, groups)
	}

	ctx, cancel := withTimeToAnswer(ctx)
	defer cancel()
	for ctx.Err() == nil {
		select {
		case <-job.done:
			return job.result, job.copies, job.err
		case <-ctx.Done():
		case <-time.After(silenceTimeout):
			if !job.progressedWithin(silenceTimeout) {
				cancel()
			}
		}
	}

	if !job.progressedWithin(reachTimeout) {
		job.cancel()
		return nil, nil, s.tooSlow(view.Backup())
	}
	s.comparisons.park(question, job)
	return nil, nil, &ops.StillListing{Node: s.host.NodeID(), Place: view.Backup().To, Objects: job.listed.Load()}
}

func (s *Shipper) beginCompare(view *catalog.View, groups []survivors) *compareJob {
	ctx, cancel := context.WithCancel(s.ctx)
	job := &compareJob{cancel: cancel, done: make(chan struct{})}
	ctx = saved.WithProgress(ctx, func(objects uint64) {
		job.listed.Add(objects)
		job.progressed.Store(new(time.Now()))
	})

	s.tasks.Go(func() {
		defer close(job.done)
		defer cancel()
		c := &comparison{view: view}
		var copies map[wire.GroupID]ops.BackupCopy
		read := func(ctx context.Context, t *target, lives map[wire.ClusterID]foundLife) (err error) {
			err = s.listLives(ctx, t, c, lives, groups)
			if err == nil {
				copies, err = s.findCopies(ctx, c, groups)
			}
			return err
		}
		job.err = s.readLives(ctx, view.Backup(), reachTimeout, read)
		if job.err == nil {
			job.result, job.copies = c, copies
		}
	})
	return job
}

func (j *compareJob) progressedWithin(d time.Duration) bool {
	at := j.progressed.Load()
	return at != nil && time.Since(*at) < d
}

func (c *comparisons) park(question string, job *compareJob) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.parked == nil {
		c.parked = map[string]*compareJob{}
	}
	if c.parked[question] != nil {
		job.cancel()
		return
	}

	c.parked[question] = job
	job.expiry = time.AfterFunc(parkTimeout, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.parked[question] == job {
			delete(c.parked, question)
			job.cancel()
		}
	})
}

// unpark returns the job that is parked for a question, or nil.
func (c *comparisons) unpark(question string) *compareJob {
	c.mu.Lock()
	defer c.mu.Unlock()
	job := c.parked[question]
	if job != nil {
		job.expiry.Stop()
		delete(c.parked, question)
	}
	return job
}

// lendIndexes gives r what an earlier comparison has read of its life.
func (c *comparisons) lendIndexes(r *Reader) {
	c.mu.Lock()
	defer c.mu.Unlock()
	r.packs, r.inventory = c.indexes[r.cluster].packs, c.indexes[r.cluster].inventory
}

// keepIndexes keeps what r has read for the next comparison.
func (c *comparisons) keepIndexes(r *Reader) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.indexes == nil {
		c.indexes = map[wire.ClusterID]readIndexes{}
		c.forget = time.AfterFunc(indexesKeptFor, func() {
			c.mu.Lock()
			defer c.mu.Unlock()
			clear(c.indexes)
		})
	}
	c.indexes[r.cluster] = readIndexes{r.packs, r.inventory}
	c.forget.Reset(indexesKeptFor)
}

func (c *comparisons) setNamed(view *catalog.View, lives []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.named, c.namedAfter = lives, view.Recovery().Index
}

// hasNamed reports whether the last review has named all of the lives, since the last recovery.
func (c *comparisons) hasNamed(view *catalog.View, lives []string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	unnamed := func(life string) bool { return !slices.Contains(c.named, life) }
	return c.namedAfter == view.Recovery().Index && !slices.ContainsFunc(lives, unnamed)
}
