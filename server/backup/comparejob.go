package backup

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/records"
)

// Before groups are recovered from a lost quorum, the backup is compared with their surviving
// replicas, to find out which has the later state. A comparison reads the backup's lives, which are
// the separate histories of the cluster in the bucket.

// indexesKeptFor is how long the cachedIndexes of one comparison are kept for the next. A
// recovery compares again after it has restored the keyspaces, which may take minutes.
const indexesKeptFor = 5 * time.Minute

// comparisonAnswer is the answer of a comparison's job (see listingjob.go).
type comparisonAnswer struct {
	listing *comparison
	copies  map[wire.GroupID]ops.BackupCopy
}

// comparisons is what a node keeps between the comparisons of one recovery.
type comparisons struct {
	jobs listingJobs[comparisonAnswer]
	mu   sync.Mutex
	// indexes has the cachedIndexes of each timeline. Stored objects never change, so the next
	// comparison has to repeat only the listings. The timer forget empties the map.
	indexes map[wire.ClusterID]cachedIndexes
	forget  *time.Timer
	// reviewedTimelines are the timelines in which the last Review has found lost changes.
	// reviewedRecovery identifies the latest recovery of group 0 at that time, by its log index.
	reviewedTimelines []string
	reviewedRecovery  wire.Index
}

// cachedIndexes is what a Reader has learned about the content of one timeline. packs has the table
// of contents of each pack. inventory is the timeline's inventory. Neither is modified once it has
// been read.
type cachedIndexes struct {
	packs     map[string][]records.LocatedSection
	inventory *inventory
}

// compare returns the listing of the backup, and the backup's copy of each of the groups. It
// returns a little before ctx ends. If the job is then still at work, the error is an
// *ops.StillListing, and the caller should call again.
func (s *Shipper) compare(
	ctx context.Context,
	named ops.BackupLocation,
	groups []survivors,
) (*comparison, map[wire.GroupID]ops.BackupCopy, error) {
	view := s.host.View()
	if view.Backup().IsZero() && !named.IsNamed() {
		return &comparison{view: view}, nil, nil
	}

	// The question has everything that the result depends on, so a job is reused only if none of
	// that has changed.
	question := fmt.Sprint(view.Backup(), named, view.Recovery().Index, s.catalogHasLeader(), groups)
	work := func(ctx context.Context) (comparisonAnswer, error) {
		return s.listAndCompare(ctx, view, named, groups)
	}
	forMessages := catalog.Backup{To: cmp.Or(named.URL, view.Backup().To)}
	answer, err := s.comparisons.jobs.await(ctx, s, forMessages, question, work)
	return answer.listing, answer.copies, err
}

// listAndCompare lists the backup's lives, and finds the groups' copies in them.
func (s *Shipper) listAndCompare(
	ctx context.Context,
	view *catalog.View,
	named ops.BackupLocation,
	groups []survivors,
) (_ comparisonAnswer, err error) {
	c := &comparison{view: view}
	c.settings, c.elsewhere, err = s.locate(ctx, view.Backup(), named)
	if err != nil {
		return comparisonAnswer{}, err
	}
	var copies map[wire.GroupID]ops.BackupCopy
	read := func(ctx context.Context, t *target, timelines map[wire.ClusterID]foundTimeline) (err error) {
		// Mark the gone nodes before the listing. Whatever they upload is then either compared, or
		// known to be late. A bucket that takes no marker can still be compared, and the rounds of
		// shipping report the failure.
		_, _ = s.markGone(ctx, t.withCheck(s.checkHeartbeat))
		err = s.listTimelines(ctx, t, c, timelines, groups)
		if err == nil {
			copies, err = s.findCopies(ctx, c, groups)
		}
		return err
	}
	if err := s.readTimelines(ctx, c.settings, reachTimeout, read); err != nil {
		return comparisonAnswer{}, err
	}
	return comparisonAnswer{c, copies}, nil
}

// lendIndexes gives r what an earlier comparison has read of r's timeline, whose id is
// r.timelineID.
func (c *comparisons) lendIndexes(r *Reader) {
	c.mu.Lock()
	defer c.mu.Unlock()
	r.packs, r.inventory = c.indexes[r.timelineID].packs, c.indexes[r.timelineID].inventory
}

// share lets r use the indexes of packs that are kept for the comparisons. The result adds those
// that r has read since. c may be nil.
func (c *comparisons) share(r *Reader) (keep func()) {
	if c == nil {
		return func() {}
	}
	c.lendIndexes(r)
	lent := r.inventory
	r.inventory = nil
	return func() { c.keepIndexes(&Reader{timelineID: r.timelineID, packs: r.packs, inventory: lent}) }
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
	c.indexes[r.timelineID] = cachedIndexes{r.packs, r.inventory}
	c.forget.Reset(indexesKeptFor)
}

// setReviewed records the timelines that a Review has reported.
func (c *comparisons) setReviewed(view *catalog.View, timelines []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.reviewedTimelines, c.reviewedRecovery = timelines, view.Recovery().Index
}

// wereReviewed reports whether the last Review has reported all of the timelines, and group 0 has
// not been recovered again since.
func (c *comparisons) wereReviewed(view *catalog.View, timelines []string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	unreviewed := func(timeline string) bool { return !slices.Contains(c.reviewedTimelines, timeline) }
	return c.reviewedRecovery == view.Recovery().Index && !slices.ContainsFunc(timelines, unreviewed)
}
