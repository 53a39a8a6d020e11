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

// Before groups are recovered from a lost quorum, the backup is compared with their surviving
// replicas, to find out which has the later state. A comparison reads the backup's lives, which are
// the separate histories of the cluster in the bucket.
//
// A comparison is quick if the backup has an inventory, a stored list of the objects that matter.
// Otherwise it must list the whole backup, which can take longer than any request may. So it runs
// in the background, as a job:
//
//  1. A request starts the job, and waits for it.
//  2. If the request runs out of time, it "parks" the job and reports the progress so far. A parked
//     job keeps running, and is stored under a text that identifies the request, the question.
//  3. The client sends the same request again, which finds the job and goes on waiting for it.
//
// A parked job that no request asks for within parkTimeout is cancelled.

const (
	// parkTimeout is how long a parked job waits for the next request. It thus also bounds the age
	// of a result that a request can pick up.
	parkTimeout = 3 * shipInterval
	// silenceTimeout is how long a request waits for a job that makes no progress, even if the
	// request has more time.
	silenceTimeout = stallTimeout + outageTimeout
	// indexesKeptFor is how long the cachedIndexes of one comparison are kept for the next.
	indexesKeptFor = time.Minute
)

// compareJob is one comparison that runs in the background. The fields result, copies and err are
// valid once done is closed.
type compareJob struct {
	cancel context.CancelFunc
	// listed counts the objects that have been listed so far. progressed is when that count last
	// rose, or nil if it has not yet.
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
	// indexes has the cachedIndexes of each life. Stored objects never change, so the next
	// comparison has to repeat only the listings. The timer forget empties the map.
	indexes map[wire.ClusterID]cachedIndexes
	forget  *time.Timer
	// reviewedLives are the lives in which the last Review has found lost changes. reviewedRecovery
	// identifies the latest recovery of group 0 at that time, by its log index.
	reviewedLives    []string
	reviewedRecovery wire.Index
}

// cachedIndexes is what a Reader has learned about the content of one life. packs has the table of
// contents of each pack, an object with data of many keyspaces. inventory is the life's inventory.
// Neither is modified once it has been read.
type cachedIndexes struct {
	packs     map[string][]locatedSection
	inventory *inventory
}

// compare returns the listing of the backup, and the backup's copy of each of the groups. It
// returns a little before ctx ends. If the job is then still making progress, the error is an
// *ops.StillListing, and the caller should call again.
func (s *Shipper) compare(
	ctx context.Context,
	groups []survivors,
) (*comparison, map[wire.GroupID]ops.BackupCopy, error) {
	view := s.host.View()
	if view.Backup().IsZero() {
		return &comparison{view: view}, nil, nil
	}

	// The question has everything that the result depends on, so a job is reused only if none of
	// that has changed.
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

	// The request cannot wait any longer. Park the job only if it is making progress.
	if !job.progressedWithin(reachTimeout) {
		job.cancel()
		return nil, nil, s.tooSlow(view.Backup())
	}
	s.comparisons.park(question, job)
	return nil, nil, &ops.StillListing{Node: s.host.NodeID(), Place: view.Backup().To, Objects: job.listed.Load()}
}

// beginCompare starts a job that lists the backup's lives and finds the groups' copies in them.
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

// park stores a job for the next request with the same question. If a job is parked for that
// question already, it cancels the new one.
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

// unpark removes and returns the job that is parked for a question. It returns nil if there
// is none.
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

// lendIndexes gives r what an earlier comparison has read of r's life, whose id is r.lifeID.
func (c *comparisons) lendIndexes(r *Reader) {
	c.mu.Lock()
	defer c.mu.Unlock()
	r.packs, r.inventory = c.indexes[r.lifeID].packs, c.indexes[r.lifeID].inventory
}

// keepIndexes keeps what r has read for the next comparison.
func (c *comparisons) keepIndexes(r *Reader) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.indexes == nil {
		c.indexes = map[wire.ClusterID]cachedIndexes{}
		c.forget = time.AfterFunc(indexesKeptFor, func() {
			c.mu.Lock()
			defer c.mu.Unlock()
			clear(c.indexes)
		})
	}
	c.indexes[r.lifeID] = cachedIndexes{r.packs, r.inventory}
	c.forget.Reset(indexesKeptFor)
}

// setReviewed records the lives that a Review has reported.
func (c *comparisons) setReviewed(view *catalog.View, lives []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.reviewedLives, c.reviewedRecovery = lives, view.Recovery().Index
}

// wereReviewed reports whether the last Review has reported all of the lives, and group 0 has not
// been recovered again since.
func (c *comparisons) wereReviewed(view *catalog.View, lives []string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	unreviewed := func(life string) bool { return !slices.Contains(c.reviewedLives, life) }
	return c.reviewedRecovery == view.Recovery().Index && !slices.ContainsFunc(lives, unreviewed)
}
