package keyspaces

import (
	"context"
	"errors"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"flotilla"
	"flotilla/internal/admin/status/diagnose"
	"flotilla/internal/format/mvccwire"
	"flotilla/mvcc"
)

const (
	// countWaitTimeout is how long a caller waits for a count, which is a search for the key
	// prefixes that take most space in a keyspace. The count goes on after the caller has left, for
	// countTimeout at most.
	countWaitTimeout = 1500 * time.Millisecond
	countTimeout     = 2 * time.Minute
	// maxRunningCounts bounds the counts that run at once. So it also bounds the goroutines that a
	// hung disk can block.
	maxRunningCounts = 2
	// maxCachedCounts bounds the keyspaces whose last count is kept, at up to 4 KiB each.
	maxCachedCounts = 256
	// While a keyspace changes little, a count is reused for countReuseFactor times as long as it
	// took. For example, a count that took 50 ms is reused for 5 s. So repeated questions about a
	// keyspace that is being written take at most 1 % of a core.
	countReuseFactor = 100
)

var errTooManyCounts = errors.New("too many keyspaces are being counted, so try again")

// prefixCounts caches which key prefixes take most space in each keyspace. One search for them is
// called a count, and its result is a listing. A count may scan all keys, so callers share it:
//
//   - The latest count of each keyspace is kept, and is reused while the keyspace has changed
//     little (reusableFor).
//   - Otherwise the caller starts a new count in the background, and later callers join it.
//   - If that count takes long, callers get the listing of the count before.
type prefixCounts struct {
	running *semaphore.Weighted
	mu      sync.Mutex
	// latest has the latest count of each keyspace, whether running or finished. mu guards it.
	latest map[flotilla.GroupID]*prefixCount
}

func newPrefixCounts() *prefixCounts {
	return &prefixCounts{running: semaphore.NewWeighted(maxRunningCounts), latest: map[flotilla.GroupID]*prefixCount{}}
}

// prefixCount is one run of mvcc.Machine.LargestPrefixes.
type prefixCount struct {
	// previous is the result of the keyspace's preceding count, if there was one. A caller whose
	// wait ends before done is closed gets previous instead.
	previous diagnose.PrefixListing
	done     chan struct{}

	// These belong to the goroutine of the count until done is closed, and then never change.
	// summary describes the keyspace just before the count.
	summary    mvccwire.Summary
	listing    diagnose.PrefixListing
	err        error
	reuseUntil time.Time
}

func (c *prefixCount) ended() bool {
	select {
	case <-c.done:
		return true
	default:
		return false
	}
}

// reusableFor reports whether a finished count may be reused for a keyspace whose summary is now s.
// A failed count is never reused. Nor is a count reused once the keyspace has been compacted, or
// its size has changed by more than a tenth. So an operator who frees space immediately sees the
// effect.
func (c *prefixCount) reusableFor(s mvccwire.Summary, now time.Time) bool {
	if c.err != nil || s.Compacted != c.summary.Compacted {
		return false
	}
	near := func(a, b int64) bool { return max(a-b, b-a) <= s.Size/10 }
	// A listing of the present revision stays valid, unless it is provisional, which means an
	// estimate that a later count can improve. Any other listing is reused only until reuseUntil.
	unchanged := !c.listing.Provisional && s.Revision == c.listing.Revision
	similar := near(s.Size, c.summary.Size) && near(s.SizeInUse, c.summary.SizeInUse)
	return unchanged || (now.Before(c.reuseUntil) && similar)
}

// find returns the count to use for keyspace g, whose summary is s: the one in progress, a finished
// one that may be reused, or a new one. If isNew is set, the caller must carry the count out.
func (cs *prefixCounts) find(g flotilla.GroupID, s mvccwire.Summary) (_ *prefixCount, isNew bool, _ error) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	last := cs.latest[g]
	if last != nil && (!last.ended() || last.reusableFor(s, time.Now())) {
		return last, false, nil
	}
	c := &prefixCount{done: make(chan struct{})}
	if last != nil {
		c.previous = last.listing
	} else if len(cs.latest) >= maxCachedCounts && !cs.evict() {
		return nil, false, errTooManyCounts
	}
	cs.latest[g] = c
	return c, true, nil
}

// evict removes one arbitrary count that has ended, and reports whether there was one. The caller
// holds cs.mu.
func (cs *prefixCounts) evict() bool {
	for g, c := range cs.latest {
		if c.ended() {
			delete(cs.latest, g)
			return true
		}
	}
	return false
}

// largestPrefixes returns the largest prefixes of the replica m. If counting them takes long, it
// returns the previous listing with pending set.
func (n *Node) largestPrefixes(
	ctx context.Context,
	g flotilla.GroupID,
	m *mvcc.Machine,
) (_ diagnose.PrefixListing, pending bool, _ error) {
	c, isNew, err := n.prefixCounts.find(g, m.Summary())
	if err != nil {
		return diagnose.PrefixListing{}, false, err
	}
	if isNew {
		go func() { // not one of n.tasks, because Close must not wait for a disk that hangs
			defer close(c.done)
			defer n.guard.Recover(g, "counting the prefixes", &c.err)
			c.err = n.countPrefixes(c, n.Tenant(g), m)
		}()
	}

	ctx, cancel := context.WithTimeout(ctx, countWaitTimeout)
	defer cancel()
	select {
	case <-c.done:
		return c.listing, false, c.err
	case <-ctx.Done():
		return c.previous, true, nil
	}
}

// countPrefixes carries out the count c on the replica m, and stores the result in c. It stays
// within the memory and CPU of t, the keyspace's share of the node.
func (n *Node) countPrefixes(c *prefixCount, t *Tenant, m *mvcc.Machine) error {
	ctx, cancel := context.WithTimeout(n.ctx, countTimeout)
	defer cancel()
	if err := n.prefixCounts.running.Acquire(ctx, 1); err != nil {
		return errTooManyCounts
	}
	defer n.prefixCounts.running.Release(1)

	// The meter charges the count's memory and processor time to the tenant. copies says that the
	// result is in memory only once.
	meter := &memoryMeter{
		ctx:         ctx,
		account:     t.Memory,
		reservation: t.Memory.Reservation(),
		slot:        t.Share.Slot(),
		copies:      1,
	}
	defer meter.reservation.Close()
	defer meter.slot.End(ctx)

	for {
		// A count that is refused memory fails with ErrNoMemory. The loop then waits for that
		// memory (await), and counts again.
		began, summary := time.Now(), m.Summary()
		listing, err := m.LargestPrefixes(meter)
		if err == nil {
			c.summary = summary
			c.listing = listing
			c.reuseUntil = time.Now().Add(countReuseFactor * time.Since(began))
			return nil
		} else if !errors.Is(err, mvcc.ErrNoMemory) {
			return err
		} else if err := meter.await(); err != nil {
			return err
		}
	}
}
