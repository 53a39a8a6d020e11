package keyspaces

import (
	"context"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/link/linkwire"
	"flotilla/internal/replica/guard"
	"flotilla/mvcc"
	"flotilla/mvcc/expiry"
	"flotilla/mvcc/mvccwire"
)

const (
	// expireInterval is how long a due lease may go unnoticed.
	expireInterval = 100 * time.Millisecond
	// maxExpiring is the number of keyspaces whose expiries may be in progress at once.
	maxExpiring = 64
	// expireTimeout bounds one batch of expiries. It is repeated afterwards.
	expireTimeout = 5 * time.Second
	// rereadDelay is the wait after the leases of a machine could not be read, or their deadlines
	// were dropped after a panic.
	rereadDelay = 10 * time.Second
	// panicLabelLeases names this work in the report of a panic.
	panicLabelLeases = "the expiry of leases"
	// leasePage is the number of leases that are read from a machine at a time.
	leasePage = 1024
)

// leases keeps the deadlines of the node's replicas, and proposes the expiries of the keyspaces
// that it leads.
type leases struct {
	node      *Node
	began     time.Time
	diskSpace diskSpace // admits grants, and all other growth

	renewals  renewals
	postponed rate.Sometimes // logs the expiries that must wait

	mu    sync.Mutex
	queue *expiry.Queue
	// unloaded has the groups whose leases must be read from their machine.
	unloaded map[flotilla.GroupID]*leaseCursor
	expiring int // goroutines in expire
	// following has the groups whose leases expire at a source. Those in switched have stopped
	// following, and wait for updateLeader.
	following, switched map[flotilla.GroupID]bool
}

// leaseCursor says at which id and when the reading of a machine's leases continues.
type leaseCursor struct {
	from      int64
	notBefore time.Duration
}

func newLeases(n *Node, memory int64) *leases {
	l := &leases{
		node:     n,
		began:    time.Now(),
		queue:    expiry.NewWithin(memory / leaseMemoryDivisor),
		unloaded: map[flotilla.GroupID]*leaseCursor{},
	}
	l.diskSpace.node = n
	l.renewals.waiting = map[flotilla.GroupID][]renewal{}
	l.following = map[flotilla.GroupID]bool{}
	l.switched = map[flotilla.GroupID]bool{}
	l.postponed.Interval = time.Minute
	n.store.Observe(mvcc.Observer{
		Leased:     l.leased,
		LeaseEnded: l.ended,
		Replaced:   l.replaced,
		Ended:      l.replaced,
	})
	return l
}

func (l *leases) start() {
	changes := sync.OnceValue(l.node.host.Follow) // a node without keyspaces follows no group
	timeToLiveService.Serve(l.node.host, l.serveTimeToLive)
	renewService.Serve(l.node.host, l.serveRenew)
	l.node.runPeriodically(expireInterval, l.loadAll)
	l.diskSpace.low.Store(true)
	headroomService.Serve(l.node.host, l.diskSpace.serve)
	fitService.Serve(l.node.host, l.diskSpace.serveFit)
	indexService.Serve(l.node.host, l.node.serveIndex)
	l.node.runPeriodically(shortageInterval, l.diskSpace.watchShortage())
	imports := map[flotilla.GroupID]bool{}
	seen := l.node.host.View()
	l.node.runPeriodically(expireInterval, func() {
		seen = l.followSuspensions(seen)
		for _, g := range slices.Concat(changes().Take(), slices.Collect(maps.Keys(imports)), l.justSwitched()) {
			if l.importing(g) { // the feed does not report when that ends
				imports[g] = true
			} else {
				delete(imports, g)
			}
			l.updateLeader(g)
		}
		l.expireDue()
	})
}

func (l *leases) now() time.Duration { return time.Since(l.began) }

// changeLocked makes a change to the deadlines of g. If that panics, they may be half changed, and
// could end a lease early or block the queue. So they are dropped, and read from the machine again
// after a delay. The panic goes on to the caller's guard.
func (l *leases) changeLocked(g flotilla.GroupID, change func()) {
	returned := false
	defer func() {
		if !returned {
			l.queue.Abandon(g)
			l.unloaded[g] = &leaseCursor{from: math.MinInt64, notBefore: l.now() + rereadDelay}
		}
	}()
	change()
	returned = true
}

func (l *leases) leased(g flotilla.GroupID, lease mvcc.Lease) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.changeLocked(g, func() { l.queue.Renew(g, lease, l.now()) })
}

func (l *leases) ended(g flotilla.GroupID, id int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.changeLocked(g, func() { l.queue.End(g, id) })
}

func (l *leases) replaced(g flotilla.GroupID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.changeLocked(g, func() { l.queue.Forget(g) })
	l.unloaded[g] = &leaseCursor{from: math.MinInt64}
}

// loadAll loads the leases of the machines that were made or restored. It reads a page of each in
// turn, so that a keyspace with millions of leases delays no other.
func (l *leases) loadAll() {
	for due := l.cursorsDue(); len(due) > 0; due = l.cursorsDue() {
		for g, r := range due {
			if l.node.ctx.Err() != nil {
				return
			}
			err := l.node.guard.Do(g, "reading the leases", func() error {
				page, err := l.page(g, r.from, leasePage)
				if err == nil {
					l.addPage(g, r, page)
				}
				return err
			})
			if err != nil {
				l.node.log.Warn("cannot read a keyspace's leases: they do not expire while this node leads",
					"group", g, "error", err)
				r.notBefore = l.now() + rereadDelay
			}
		}
	}
}

func (l *leases) cursorsDue() map[flotilla.GroupID]*leaseCursor {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.unloaded) == 0 {
		return nil
	}
	due := map[flotilla.GroupID]*leaseCursor{}
	for g, r := range l.unloaded {
		if r.notBefore <= l.now() {
			due[g] = r
		}
	}
	return due
}

// addPage gives the queue the next page of r, unless the machine was replaced meanwhile.
func (l *leases) addPage(g flotilla.GroupID, r *leaseCursor, page []mvcc.Lease) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.unloaded[g] != r {
		return
	}
	now := l.now()
	for _, lease := range page {
		l.changeLocked(g, func() { l.queue.Adopt(g, lease, now) })
		r.from = lease.ID + 1
	}
	if len(page) < leasePage || page[len(page)-1].ID == math.MaxInt64 {
		delete(l.unloaded, g)
	}
}

// page reads leases from the file of g, so its caller must not hold the lock.
func (l *leases) page(g flotilla.GroupID, from int64, limit int) ([]mvcc.Lease, error) {
	m := l.node.store.Lookup(g)
	if m == nil || m.Summary().Leases == 0 {
		return nil, nil
	}
	return m.LeasesFrom(from, limit)
}

// search finds the leases of b, if it is for those that do not fit in the queue.
func (l *leases) search(b *expiry.Batch) error {
	searchPage := func(page []mvcc.Lease) {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.changeLocked(b.Group, func() { l.queue.Search(b, page, l.now()) })
	}
	for from, wants := b.Wants(); wants; from, wants = b.Wants() {
		page, err := l.page(b.Group, from, leasePage)
		if err != nil {
			return err
		}
		searchPage(page)
	}
	return nil
}

// usage returns the memory of the deadlines of g, and the number of its leases that did not
// fit there.
func (l *leases) usage(g flotilla.GroupID) (bytes, overflow int64) {
	m := l.node.store.Lookup(g)
	l.mu.Lock()
	defer l.mu.Unlock()
	bytes, timed, overflows := l.queue.Usage(g)
	if overflows && m != nil {
		overflow = max(m.Summary().Leases-timed, 0)
	}
	return bytes, overflow
}

// updateLeader tells the queue whether this node leads g. It returns the leader that a replica in
// service knows, and the term if this node is in charge of the leases, or else 0.
func (l *leases) updateLeader(g flotilla.GroupID) (flotilla.NodeID, flotilla.Term) {
	defer l.node.guard.Recover(g, panicLabelLeases, nil)
	l.mu.Lock()
	defer l.mu.Unlock()
	// under the lock, so that an older status never follows a newer one
	s, _ := l.node.host.Replica(g)
	if s.Err != nil {
		s.Leader = 0
	}
	if l.switched[g] {
		delete(l.switched, g)
		l.changeLocked(g, func() { l.queue.RenewAll(g, l.now()) })
	}
	if s.Leader != l.node.host.NodeID() || l.following[g] || l.importing(g) || l.node.host.View().IsSuspended(g) {
		s.Term = 0
	}
	l.changeLocked(g, func() { l.queue.Lead(g, s.Term, l.now()) })
	return s.Leader, s.Term
}

// updateLink keeps the leases of g from expiring while it follows a source. No keep-alive reaches
// them meanwhile, so they get their full time afterwards. Every replica does that, because any may
// lead next.
func (l *leases) updateLink(g flotilla.GroupID, link linkwire.Link) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if link.Follows() {
		l.following[g] = true
		l.changeLocked(g, func() { l.queue.Lead(g, 0, l.now()) })
	} else if l.following[g] {
		delete(l.following, g)
		l.switched[g] = true
	}
}

func (l *leases) justSwitched() []flotilla.GroupID {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Collect(maps.Keys(l.switched))
}

// followSuspensions stops the expiries of the keyspaces that were suspended since was, and gives
// the leases of those that were resumed their full time. Every replica does that, because any may
// lead next. It returns the view that it has looked at.
func (l *leases) followSuspensions(was *catalog.View) *catalog.View {
	now := l.node.host.View()
	for g := range now.ChangedSince(was) {
		if g.Access.Suspended == was.IsSuspended(g.ID) {
			continue
		}
		if !g.Access.Suspended {
			l.node.guard.Try(g.ID, panicLabelLeases, func() {
				l.mu.Lock()
				defer l.mu.Unlock()
				l.changeLocked(g.ID, func() { l.queue.RenewAll(g.ID, l.now()) })
			})
		}
		l.updateLeader(g.ID)
	}
	return now
}

// importing reports whether g takes no commands yet. Its leases cannot be renewed then, so their
// time must not run.
func (l *leases) importing(g flotilla.GroupID) bool {
	view := l.node.host.View()
	_, reserved := view.FindImport(g)
	entry, _ := view.FindGroup(g)
	return reserved || view.AwaitsVoters(&entry)
}

// expireDue begins as many batches as are due and allowed.
func (l *leases) expireDue() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for l.expiring < maxExpiring && l.node.ctx.Err() == nil {
		b, due := l.nextBatchLocked()
		if !due {
			return
		}

		l.expiring++
		l.node.tasks.Go(func() {
			defer l.node.guard.Recover(b.Group, panicLabelLeases, nil)
			var appliedIn flotilla.Term
			_ = l.node.guard.Attempt(b.Group, panicLabelLeases, func() error {
				appliedIn = l.expire(&b)
				return nil
			})
			guard.Locked(&l.mu, func() {
				l.expiring--
				l.changeLocked(b.Group, func() { l.queue.Done(b, appliedIn, l.now()) })
			})
			l.expireDue()
		})
	}
}

// nextBatchLocked returns a batch that is due, if there is one. It passes over a keyspace for which
// the queue panics.
func (l *leases) nextBatchLocked() (b expiry.Batch, found bool) {
	for now := l.now(); !found; {
		g, due := l.queue.NextDue(now)
		if !due {
			break
		}
		l.node.guard.Try(g, panicLabelLeases, func() {
			l.changeLocked(g, func() { b, found = l.queue.Due(now) })
		})
	}
	return b, found
}

// expire proposes a batch. It returns the term in which all of b was applied, or 0.
func (l *leases) expire(b *expiry.Batch) flotilla.Term {
	appliedIn := b.Term
	if err := l.search(b); err != nil {
		appliedIn = 0
		l.postponed.Do(func() {
			l.node.log.Warn("cannot search a keyspace for leases that are due", "group", b.Group, "error", err)
		})
	}

	ctx, cancel := context.WithTimeout(l.node.ctx, expireTimeout)
	defer cancel()
	commands := make([][]byte, len(b.Leases))
	for i, lease := range b.Leases {
		commands[i] = b.Command(lease)
	}

	var proposals []*flotilla.Proposal
	for i, refusal := range l.diskSpace.admitDeletes(ctx, b.Group, commands) {
		if refusal != nil {
			appliedIn = 0
			l.postponed.Do(func() {
				l.node.log.Warn("a lease cannot expire until there is disk space", "group", b.Group, "error", refusal)
			})
			continue
		}
		proposals = append(proposals, l.node.host.Group(b.Group).ProposeAsync(ctx, commands[i]))
	}

	for _, p := range proposals {
		if result, err := p.Result(); err != nil || result.Term != b.Term || !expired(result.Value) {
			appliedIn = 0
		}
	}
	return appliedIn
}

// expired reports whether the result of an expiry is final: the lease has ended, or was renewed or
// revoked before. Any other refusal, as under the alarm CORRUPT, leaves the lease due.
func expired(result []byte) bool {
	_, err := mvccwire.ReadAnswer(result)
	return err == nil || err == mvccwire.ErrLeaseNotFound
}
