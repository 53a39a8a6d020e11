package keyspaces

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"flotilla"
	"flotilla/internal/util/budget"
	"flotilla/internal/util/guard"
	"flotilla/internal/util/syncutil"
	"flotilla/mvcc/watch"
)

const (
	// maxCatchUps is how many streams of one keyspace may read its history at the same time.
	maxCatchUps = 4
	// A batch is the result of one read of history. Its size limit starts at minBatch bytes. While
	// a revision does not fit, the limit is multiplied by batchGrowth, up to historyBytes.
	//
	// The memory budget keeps an extra share for small reservations, and a batch that has grown
	// once, to 64 KiB, still counts as small. So watches of ordinary values continue even while
	// large reads wait for memory.
	minBatch    = 4 << 10
	batchGrowth = 16
	// batchCopies is how many copies of a batch are in memory at once: the bytes that were read or
	// received, the list of its events, and the events that are passed on to the watches.
	batchCopies = 3
	// feedMemory is the memory of an idle feed: 8 KiB for its goroutine, and a batch of the
	// minimum size.
	feedMemory = 8<<10 + batchCopies*minBatch
	// After a failed read of history, the delay before the next try doubles from minBackoff up to
	// maxBackoff.
	minBackoff = 5 * time.Millisecond
	maxBackoff = time.Second
	// startWait is how long Node.Feed waits for a replica to answer. Just after a keyspace is
	// created, no replica answers for a moment.
	startWait = time.Second
	// warnAfter is the number of consecutive failed reads at which a warning is logged. With the
	// backoff, they take about a minute.
	warnAfter = 64
	// panicLabelFeed names this work in the report of a panic.
	panicLabelFeed = "the watch feed"
)

// feeds holds the Feed of each keyspace that has a watch stream at this node.
type feeds struct {
	mu      sync.Mutex
	byGroup map[flotilla.GroupID]*Feed
}

// Feed supplies the watch.Hub of one keyspace with events, and the hub distributes them to the
// watches. A stream is one client's call of Watch, and may carry many watches. All streams of the
// keyspace at this node share the Feed. Its methods are safe for concurrent use.
//
// The Feed reads the events from the keyspace's history, through its historySource. That reads the
// local replica while it is in service, and otherwise the replica of another node.
//
// Events reach a watch in one of two ways:
//   - The Feed's one goroutine (follow) reads each new revision, and publishes it to the watches
//     that are up to date.
//   - A stream with watches that are behind calls CatchUp until they are up to date. A stream that
//     is far behind leaps: it reads only the events of its own keys (leap.go).
//
// A revision that does not fit in one batch is called large, and is read in slices
// (largerevision.go).
type Feed struct {
	*historySource
	memory *budget.Account
	// monotonicGroup is the handle of the group that sharedPosition queries. Once a replica has
	// answered, later queries avoid the replicas that are behind that one.
	monotonicGroup *flotilla.Group

	// The goroutine that runs follow lives for as long as the feed has users.

	users   int // calls of Node.Feed that have not been released; guarded by feeds.mu
	ctx     context.Context
	stop    context.CancelCauseFunc
	running sync.WaitGroup

	// The streams share these, so that many streams need only few reads. shared has the batches
	// that several streams need, sharedPosition reads the keyspace's current revision, and catchUps
	// enforces maxCatchUps. Each is safe for concurrent use.

	shared         sharedBatches
	sharedPosition sharedPosition
	catchUps       *semaphore.Weighted

	// mu guards the hub and all its streams, and only Do takes it. watches is the number of
	// watches, and wantsPrev says whether any of them wants the previous values of keys. Do copies
	// both from the hub, so that they can be read without the lock.
	mu        sync.Mutex
	hub       *watch.Hub
	watches   atomic.Int64
	wantsPrev atomic.Bool
}

// Feed returns the feed of a keyspace. It fails if no replica answers. The caller must call
// Release.
func (n *Node) Feed(ctx context.Context, g flotilla.GroupID) (*Feed, error) {
	source := &historySource{node: n, group: g}
	began := time.Now()
	now, err := source.position(ctx)
	for err != nil && time.Since(began) < startWait && syncutil.Sleep(ctx, startWait/20) == nil {
		now, err = source.position(ctx)
	}
	if err != nil {
		return nil, err
	}

	n.feeds.mu.Lock()
	defer n.feeds.mu.Unlock()
	f := n.feeds.byGroup[g]
	// Start a feed if there is none, or if the last one has failed.
	if f == nil || f.ctx.Err() != nil {
		f = n.startFeed(source, now.Revision)
		n.feeds.byGroup[g] = f
	}
	f.users++
	return f, nil
}

// startFeed returns a new Feed, whose goroutine publishes the history of source after revision.
func (n *Node) startFeed(source *historySource, revision int64) *Feed {
	g := source.group
	ctx, stop := context.WithCancelCause(context.Background())
	f := &Feed{
		historySource: source,
		ctx:           ctx,
		stop:          stop,
		catchUps:      semaphore.NewWeighted(maxCatchUps),
		hub:           watch.NewHub(revision),
	}
	f.memory = n.Tenant(g).Memory
	f.shared.byKey = map[batchKey]*sharedBatch{}
	f.sharedPosition.reading = semaphore.NewWeighted(1)
	f.monotonicGroup = n.Host().Group(g).Monotonic()
	f.running.Go(func() {
		stop(n.guard.Do(g, panicLabelFeed, func() error { return f.follow(ctx, revision) }))
	})
	return f
}

// Watches counts the watches that clients have on a keyspace at this node.
func (n *Node) Watches(g flotilla.GroupID) int {
	n.feeds.mu.Lock()
	defer n.feeds.mu.Unlock()
	if f := n.feeds.byGroup[g]; f != nil {
		return int(f.watches.Load())
	}
	return 0
}

// Release ends one use of the feed. When the last use ends, the feed stops.
func (f *Feed) Release() {
	all := &f.node.feeds
	all.mu.Lock()
	f.users--
	last := f.users == 0
	if last && all.byGroup[f.group] == f {
		delete(all.byGroup, f.group)
	}
	all.mu.Unlock()
	if last {
		f.stop(nil)
		f.running.Wait()
	}
}

// Life returns the feed's context. While the feed has users, it ends only if the feed has failed
// after a panic. The queues of the streams may then hold only a part of a revision, so the streams
// must end without sending what is queued. Later streams get a new feed.
func (f *Feed) Life() context.Context { return f.ctx }

// Do calls use with exclusive access to the hub and its streams. use must not block. If it panics,
// the feed fails.
func (f *Feed) Do(use func(*watch.Hub)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	err := f.node.guard.Do(f.group, panicLabelFeed, func() error {
		use(f.hub)
		return nil
	})
	if err != nil {
		f.stop(err)
		panic(err) // the caller cannot continue either, and recovers from this panic itself
	}
	f.watches.Store(int64(f.hub.Watches()))
	f.wantsPrev.Store(f.hub.WantsPrev())
}

// follow reads the history after revision and publishes it to the hub, until ctx ends. When it has
// published everything, its next read blocks until the keyspace changes.
func (f *Feed) follow(ctx context.Context, revision int64) (err error) {
	reservation := f.memory.ReservationFor(budget.Waiting)
	defer reservation.Close()
	// Count charges the memory even if the budget is full. That is acceptable, because the stream
	// that started this feed has just been granted a larger amount.
	reservation.Count(feedMemory)
	// A readFunc gets a reservation, which only the reads that streams share (readShared) need. The
	// feed's own reads are not shared, so this function ignores it.
	read := func(ctx context.Context, q historyRequest, _ *budget.Reservation) (history, error) {
		return f.read(ctx, q)
	}
	backlog := false
	for err == nil {
		large := false
		err = f.withBatch(ctx, historyRequest{from: revision + 1}, backlog, read, func(batch history) {
			large = batch.large()
			if large {
				// passLarge handles this revision below, once the batch's memory is released.
				revision = batch.From
			} else {
				f.Do(func(h *watch.Hub) {
					h.Publish(batch.Batch)
					revision = h.Revision()
				})
			}
			// batch.revision is the replica's current revision. If it is higher than what was
			// published, more history is waiting, and the next read should ask for a full batch.
			backlog = revision < batch.revision
		})
		if large {
			err = f.passLarge(ctx, revision)
		}
	}
	return err
}

// CatchUp gives the stream s, which is behind, one batch of the history that begins at revision
// from. It fails only if ctx ends or a read panics. If the stream's watches want more events of one
// revision than a batch holds, CatchUp cancels those watches.
func (f *Feed) CatchUp(ctx context.Context, s *watch.Stream, from int64) error {
	return f.CatchUpSending(ctx, s, from, nil)
}

// CatchUpSending is like CatchUp, but passes the events that do not fit in a batch directly to
// send, and returns any error of send. The caller must already have sent everything in the
// stream's queue.
func (f *Feed) CatchUpSending(ctx context.Context, s *watch.Stream, from int64, send SendEvents) error {
	// A stream that is far behind leaps, if its watches allow that. Otherwise plan stays nil.
	var plan *watch.Leap
	f.Do(func(h *watch.Hub) {
		if h.Revision()-from >= minLeap {
			plan = s.PlanLeap()
		}
	})
	if plan != nil {
		return f.leap(ctx, s, plan)
	}

	large := false
	err := f.withBatch(ctx, historyRequest{from: from}, hasBacklog, f.readShared, func(batch history) {
		f.Do(func(*watch.Hub) {
			large = batch.large()
			if large {
				plan = s.PlanLeap() // a leap may avoid most events of the large revision
			} else {
				s.CatchUp(batch.Batch)
			}
		})
	})
	switch {
	case plan != nil:
		return f.leap(ctx, s, plan)
	case large:
		return f.deliverLarge(ctx, s, from, send)
	}
	return err
}

// hasBacklog is the argument of withBatch for a caller that is known to be behind.
const hasBacklog = true

// readFunc reads history whose memory is counted in reservation.
type readFunc = func(ctx context.Context, q historyRequest, reservation *budget.Reservation) (history, error)

// withBatch reads a batch for the revision and the ranges of q, and calls use with it. It holds the
// batch's memory during that call. It fails only if ctx ends or a read panics.
//
// The size of a batch is unknown before it is read, and thousands of feeds may be waiting for their
// next batch. So withBatch first asks for minBatch bytes, which need no reservation, and reserves
// more only if the first revision does not fit. If backlog is set, the caller is known to be
// behind. withBatch then begins with the largest batch, if the memory for that is free.
func (f *Feed) withBatch(ctx context.Context, q historyRequest, backlog bool, read readFunc, use func(history)) error {
	return f.retry(ctx, q.from, func() (again bool, err error) {
		q.noPrev, q.maxBytes = !f.wantsPrev.Load(), minBatch
		reservation := f.memory.Reservation()
		defer reservation.Close()
		if backlog && reservation.TryTakeOptional(batchCopies*historyBytes) {
			q.maxBytes = historyBytes
		}

		for {
			batch, err := read(ctx, q, reservation)
			if err != nil || batch.Empty() {
				// The read has failed, or the replica has no new revision yet. Try again with a
				// small batch, so as not to hold the memory of a large one while waiting for
				// new events.
				backlog = false
				return true, err
			}
			if !batch.large() || q.maxBytes == historyBytes {
				use(batch)
				return false, nil
			}
			// The first revision does not fit. Release the memory, and wait for that of a
			// larger batch.
			q.maxBytes = min(q.maxBytes*batchGrowth, historyBytes)
			reservation.Shrink(0)
			if err := reservation.TakeOrOverdraw(ctx, batchCopies*int64(q.maxBytes)); err != nil {
				return true, err
			}
		}
	})
}

// retry calls try, which reads the history at a revision, until it succeeds and does not ask to be
// called again. It backs off after each error, and fails only if ctx ends or a read panics.
func (f *Feed) retry(ctx context.Context, revision int64, try func() (again bool, err error)) error {
	for delay, failures := minBackoff, 0; ctx.Err() == nil; {
		switch again, err := try(); {
		case guard.Aborted(err):
			return err
		case err != nil:
			failures++
			if failures == warnAfter {
				f.node.log.Warn("watches are stalled: no replica serves the keyspace's history",
					"group", f.group, "revision", revision, "error", err)
			}
			_ = syncutil.Sleep(ctx, delay)
			delay = min(2*delay, maxBackoff)
		case again:
			delay, failures = minBackoff, 0
		default:
			return nil
		}
	}
	return ctx.Err()
}
