package keyspaces

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"flotilla"
	"flotilla/internal/pause"
	"flotilla/mvcc/mvccwire"
	"flotilla/mvcc/watch"
)

const (
	// maxCatchUps bounds the streams of a keyspace that read its history at one time.
	maxCatchUps = 4
	// positionWait is how long Position waits for a quorum. After a wait in vain it asks none for positionRest.
	positionWait = 2 * time.Second
	positionRest = 5 * time.Second
	// The pause after a read of history that has failed grows from firstRetry to lastRetry.
	firstRetry = 5 * time.Millisecond
	lastRetry  = time.Second
	// warnAfter is the number of failed reads in a row at which the log is told, after about a minute.
	warnAfter = 64
)

// feeds has a Feed for each keyspace with a watch stream at this node.
type feeds struct {
	mu sync.Mutex
	of map[flotilla.GroupID]*Feed
}

// Feed keeps the watch.Hub of one keyspace supplied: from the replica here while that serves, or else from another node's.
// All watch streams of the keyspace share it and its one goroutine. Its methods are safe for concurrent use.
type Feed struct {
	*source
	users    int // under feeds.mu
	stop     context.CancelFunc
	running  sync.WaitGroup
	shared   sharedBatches
	catchUps *semaphore.Weighted
	// watches and wantsPrev mirror the hub.
	watches   atomic.Int64
	wantsPrev atomic.Bool
	// noQuorum is when Position last waited in vain.
	noQuorum atomic.Pointer[time.Time]

	mu  sync.Mutex
	hub *watch.Hub
}

// Feed returns the feed of a keyspace. It fails if no replica answers. The caller must call Release.
func (n *Node) Feed(ctx context.Context, g flotilla.GroupID) (*Feed, error) {
	s := &source{node: n, group: g}
	now, err := s.position(ctx)
	if err != nil {
		return nil, err
	}
	n.feeds.mu.Lock()
	defer n.feeds.mu.Unlock()
	f := n.feeds.of[g]
	if f == nil {
		life, stop := context.WithCancel(context.Background())
		f = &Feed{source: s, stop: stop, catchUps: semaphore.NewWeighted(maxCatchUps), hub: watch.NewHub(now.Revision)}
		f.shared.of = map[batchKey]*sharedBatch{}
		f.running.Go(func() { f.follow(life, now.Revision) })
		n.feeds.of[g] = f
	}
	f.users++
	return f, nil
}

// Watches counts the watches that clients have on a keyspace at this node.
func (n *Node) Watches(g flotilla.GroupID) int {
	n.feeds.mu.Lock()
	defer n.feeds.mu.Unlock()
	if f := n.feeds.of[g]; f != nil {
		return int(f.watches.Load())
	}
	return 0
}

// Release ends one use of the feed. The last one stops it.
func (f *Feed) Release() {
	all := &f.node.feeds
	all.mu.Lock()
	f.users--
	last := f.users == 0
	if last {
		delete(all.of, f.group)
	}
	all.mu.Unlock()
	if last {
		f.stop()
		f.running.Wait()
	}
}

// Do runs use, which must not block, as the only user of the hub and its streams.
func (f *Feed) Do(use func(*watch.Hub)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	use(f.hub)
	f.watches.Store(int64(f.hub.Watches()))
	f.wantsPrev.Store(f.hub.WantsPrev())
}

// follow publishes the history after revision until ctx ends.
func (f *Feed) follow(ctx context.Context, revision int64) {
	for {
		b, err := f.await(ctx, historyRequest{from: revision + 1, noPrev: !f.wantsPrev.Load(), maxBytes: historyBytes})
		if err != nil {
			return
		}
		f.Do(func(h *watch.Hub) {
			if b.large() {
				h.Skip(b.From)
			} else {
				h.Publish(b.Batch)
			}
			revision = h.Revision()
		})
	}
}

// CatchUp gives s one batch of the history that begins at from. It fails only if ctx ends.
// If the stream's watches want more of one revision than a batch holds, it cancels them.
func (f *Feed) CatchUp(ctx context.Context, s *watch.Stream, from int64) error {
	return f.CatchUpSending(ctx, s, from, nil)
}

// CatchUpSending is CatchUp for a caller that has sent the stream's queue. Events that do not fit in a batch go straight to send,
// whose errors it returns.
func (f *Feed) CatchUpSending(ctx context.Context, s *watch.Stream, from int64, send SendEvents) error {
	h, err := f.sharedBatch(ctx, from)
	if err != nil {
		return err
	}
	if h.large() {
		return f.passLarge(ctx, s, from, send)
	}
	f.Do(func(*watch.Hub) { s.CatchUp(h.Batch) })
	return nil
}

// await returns an answer to q that is not empty. It fails only if ctx ends.
func (f *Feed) await(ctx context.Context, q historyRequest) (history, error) {
	for delay, failures := firstRetry, 0; ctx.Err() == nil; {
		h, err := f.read(ctx, q)
		switch {
		case err != nil:
			if failures++; failures == warnAfter {
				f.node.log.Warn("watches wait: no replica gives a keyspace's history", "group", f.group, "revision", q.from, "error", err)
			}
			_ = pause.For(ctx, delay)
			delay = min(2*delay, lastRetry)
		case h.Empty():
			delay, failures = firstRetry, 0
		default:
			return h, nil
		}
	}
	return history{}, ctx.Err()
}

// Position returns where the keyspace stands. A node may acknowledge a forwarded write before its own replica applies it, so
// a node that does not lead asks the leader. Without a quorum the answer is that of LocalPosition.
func (f *Feed) Position(ctx context.Context) watch.Position {
	host := f.node.Host()
	replica, _ := host.Replica(f.group)
	if since := f.noQuorum.Load(); host.Group(f.group).Condition().Serves() && replica.Leader == host.NodeID() || since != nil && time.Since(*since) < positionRest {
		return f.LocalPosition()
	}
	limited, cancel := context.WithTimeout(ctx, positionWait)
	defer cancel()
	now, err := queryPosition(limited, host.Group(f.group))
	if err == nil {
		return now
	}
	if limited.Err() != nil && ctx.Err() == nil {
		f.noQuorum.Store(new(time.Now()))
	}
	return f.LocalPosition()
}

// LocalPosition returns where the replica here stands. It is zero if none serves.
func (f *Feed) LocalPosition() watch.Position {
	m, _ := f.node.serving(f.group)
	if m == nil {
		return watch.Position{}
	}
	return positionOf(m.Summary())
}

func queryPosition(ctx context.Context, g *flotilla.Group) (watch.Position, error) {
	reply, err := g.Query(ctx, mvccwire.Request(mvccwire.OpSummary, nil))
	if err != nil {
		return watch.Position{}, err
	}
	answer, err := mvccwire.ReadAnswer(reply)
	if err != nil {
		return watch.Position{}, err
	}
	summary, err := mvccwire.ReadSummary(answer.Message)
	return positionOf(summary), err
}

func positionOf(s mvccwire.Summary) watch.Position {
	return watch.Position{Revision: s.Revision, Compacted: s.Compacted}
}
