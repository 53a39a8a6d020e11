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

// Comparer compares the backup with the replicas that have survived the loss of a quorum.
type Comparer struct {
	*Node
	positions  *Positions
	gone       *goneNodes
	heartbeats *heartbeats

	jobs listingJobs[comparisonAnswer]
}

// indexCache keeps what readers have learned about each timeline for indexesKeptFor. Stored objects
// never change, so the next reader has to repeat only the listings. The zero value is ready for use.
type indexCache struct {
	mu      sync.Mutex
	indexes map[wire.ClusterID]cachedIndexes
	// forget empties indexes.
	forget *time.Timer
}

// RecoveryHandler carries out the requests that a recovery makes of the backup.
type RecoveryHandler struct {
	*Node
	positions    *Positions
	comparer     *Comparer
	heartbeats   *heartbeats
	registry     *Registry
	requestAudit func(ctx context.Context, series uint64)

	mu sync.Mutex
	// reviewedTimelines are the timelines in which the last Review found lost changes.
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
func (cr *Comparer) compare(
	ctx context.Context,
	named ops.BackupLocation,
	groups []survivors,
) (*comparison, map[wire.GroupID]ops.BackupCopy, error) {
	view := cr.host.View()
	if view.Backup().IsZero() && !named.IsNamed() {
		return &comparison{view: view}, nil, nil
	}

	// The question has everything that the result depends on, so a job is reused only if none of
	// that has changed.
	question := fmt.Sprint(view.Backup(), named, view.Recovery().Index, cr.catalogHasLeader(), groups)
	work := func(ctx context.Context) (comparisonAnswer, error) {
		return cr.listAndCompare(ctx, view, named, groups)
	}
	forMessages := catalog.Backup{To: cmp.Or(named.URL, view.Backup().To)}
	answer, err := cr.jobs.await(ctx, cr.Node, forMessages, question, work)
	return answer.listing, answer.copies, err
}

// listAndCompare lists the backup's lives, and finds the groups' copies in them.
func (cr *Comparer) listAndCompare(
	ctx context.Context,
	view *catalog.View,
	named ops.BackupLocation,
	groups []survivors,
) (_ comparisonAnswer, err error) {
	c := &comparison{view: view}
	c.settings, c.elsewhere, err = cr.locate(ctx, view.Backup(), named)
	if err != nil {
		return comparisonAnswer{}, err
	}
	var copies map[wire.GroupID]ops.BackupCopy
	read := func(ctx context.Context, t *target, timelines map[wire.ClusterID]foundTimeline) (err error) {
		// Mark the gone nodes before the listing. Whatever they upload is then either compared, or
		// known to be late. A bucket that takes no marker can still be compared, and the rounds of
		// shipping report the failure.
		_, _ = cr.gone.markGone(ctx, t.withCheck(cr.heartbeats.checkHeartbeat))
		err = cr.listTimelines(ctx, t, c, timelines, groups)
		if err == nil {
			copies, err = cr.findCopies(ctx, c, groups)
		}
		return err
	}
	if err := cr.readTimelines(ctx, c.settings, reachTimeout, read); err != nil {
		return comparisonAnswer{}, err
	}
	return comparisonAnswer{c, copies}, nil
}

// lendIndexes gives r what an earlier comparison has read of r's timeline, whose id is
// r.timelineID.
func (c *indexCache) lendIndexes(r *Reader) {
	c.mu.Lock()
	defer c.mu.Unlock()
	r.packs, r.inventory = c.indexes[r.timelineID].packs, c.indexes[r.timelineID].inventory
}

// share lets r use the indexes of packs that are kept for the comparisons. The result adds those
// that r has read since.
func (c *indexCache) share(r *Reader) (keep func()) {
	c.lendIndexes(r)
	lent := r.inventory
	r.inventory = nil
	return func() { c.keepIndexes(&Reader{timelineID: r.timelineID, packs: r.packs, inventory: lent}) }
}

// keepIndexes keeps what r has read for the next comparison.
func (c *indexCache) keepIndexes(r *Reader) {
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
func (h *RecoveryHandler) setReviewed(view *catalog.View, timelines []string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.reviewedTimelines, h.reviewedRecovery = timelines, view.Recovery().Index
}

// wereReviewed reports whether the last Review has reported all of the timelines, and group 0 has
// not been recovered again since.
func (h *RecoveryHandler) wereReviewed(view *catalog.View, timelines []string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	unreviewed := func(timeline string) bool { return !slices.Contains(h.reviewedTimelines, timeline) }
	return h.reviewedRecovery == view.Recovery().Index && !slices.ContainsFunc(timelines, unreviewed)
}
