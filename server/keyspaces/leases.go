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
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/util/guard"
	"flotilla/mvcc"
	"flotilla/mvcc/expiry"
	"flotilla/raft/multiraft"
)

const (
	// expireInterval is how often the node looks for leases that are due to expire.
	expireInterval = 100 * time.Millisecond
	// maxExpiring is the number of keyspaces whose expiries may be in progress at once.
	maxExpiring = 64
	// expireTimeout is the time limit for one batch of expiries. A batch that times out is
	// tried again.
	expireTimeout = 5 * time.Second
	// RereadDelay is how long to wait before reading a machine's leases again, after the read has
	// failed or a panic has made the node drop their deadlines.
	RereadDelay = 10 * time.Second
	// panicLabelLeases names this work in the report of a panic.
	panicLabelLeases = "the expiry of leases"
	// noTerm stands in for a Raft term where this node must not expire a keyspace's leases, and
	// where a batch of expiries has not been applied.
	noTerm flotilla.Term = 0
	// leasePage is the number of leases that are read from a machine at a time.
	leasePage = 1024
)

// leases keeps the deadlines of the leases in the node's replicas, and proposes the expiries of the
// keyspaces that the node leads.
//
// Deadlines are not replicated. Each machine reports the grants, renewals and ends of leases that
// it applies. The field queue holds the resulting deadlines, measured on this node's clock. When a
// machine is made or restored, its leases are read from its file (loadAll). If the queue has no
// memory for all leases of a keyspace, the due ones among the rest are found by reading the file
// (fillFromFile).
//
// updateLeader tells the queue in which term this node leads a keyspace, or passes noTerm if
// the node must not expire that keyspace's leases. For each keyspace with a term, expireDue takes
// batches of due leases from the queue, and proposes a command for each lease.
//
// A panic must stop at most the keyspace that it concerns. So the work runs under the node's guard,
// whose methods Do, Try, Attempt and Recover catch panics. All times are durations since the
// field began.
type leases struct {
	node  *Node
	began time.Time

	// renewals sends keep-alives to the leaders of their keyspaces (renewal.go).
	renewals         renewals
	postponedWarning rate.Sometimes // limits the warnings about expiries that must wait

	mu    sync.Mutex
	queue *expiry.Queue
	// unloaded has the groups whose leases must be read from their machine.
	unloaded map[flotilla.GroupID]*leaseCursor
	expiring int // the number of goroutines that are running expire
	// following has the groups that replay the writes of a source. Their leases expire at the
	// source, and not here. switched has the groups that have just stopped following. updateLeader
	// gives their leases their full time again, and removes them from switched.
	following, switched map[flotilla.GroupID]bool
	// sealed has the groups that take no keep-alives because of a seal. When that is lifted, they
	// pass through switched too.
	sealed map[flotilla.GroupID]bool
}

// leaseCursor is the position of loadAll in the leases of one machine. from is the lease id at
// which to read on. Ids may be negative, so a new cursor begins at math.MinInt64. notBefore is the
// earliest time for that read.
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
	l.renewals.waiting = map[flotilla.GroupID][]renewal{}
	l.following = map[flotilla.GroupID]bool{}
	l.switched = map[flotilla.GroupID]bool{}
	l.sealed = map[flotilla.GroupID]bool{}
	l.postponedWarning.Interval = time.Minute
	n.store.Observe(mvcc.Observer{
		Leased:     l.leased,
		LeaseEnded: l.ended,
		Replaced:   l.replaced,
		Ended:      l.replaced,
	})
	return l
}

// start registers the services for leases, and begins their periodic work.
func (l *leases) start() {
	timeToLiveService.Serve(l.node.host, l.serveTimeToLive)
	renewService.Serve(l.node.host, l.serveRenew)
	l.node.runPeriodically(expireInterval, l.loadAll)
	watcher := &leaderWatcher{
		leases: l,
		follow: sync.OnceValue(l.node.host.Follow),
		polled: map[flotilla.GroupID]bool{},
		seen:   l.node.host.View(),
	}
	l.node.runPeriodically(expireInterval, func() {
		watcher.updateLeaders()
		l.expireDue()
	})
}

// leaderWatcher finds the groups in which this node may have gained or lost the right to expire
// leases. Only the goroutine of the periodic expiry uses it.
type leaderWatcher struct {
	leases *leases
	// follow returns a subscription whose method Take gives the groups whose replica has changed.
	// It subscribes at its first call, so a node without keyspaces never subscribes.
	follow func() *multiraft.Feed
	// polled has the groups that are still being imported, or are held. The subscription does not
	// report the end of either.
	polled map[flotilla.GroupID]bool
	// seen is the view of the catalog at the last call of updateLeaders.
	seen *catalog.View
}

// updateLeaders calls leases.updateLeader for each group that may have changed since the last call.
func (w *leaderWatcher) updateLeaders() {
	l := w.leases
	w.seen = l.followSuspensions(w.seen)
	changed := slices.Concat(w.follow().Take(), slices.Collect(maps.Keys(w.polled)), l.justSwitched())
	for _, g := range changed {
		if l.importing(g) || l.node.host.Group(g).Held() {
			w.polled[g] = true
		} else {
			delete(w.polled, g)
		}
		l.updateLeader(g)
	}
}

func (l *leases) now() time.Duration { return time.Since(l.began) }

// changeLocked calls change, which changes the deadlines of g in the queue. If change panics, the
// deadlines may be half changed, and could end a lease early or block the queue. So changeLocked
// then drops them, and has them read from the machine again after a delay. The panic goes on to the
// caller's guard.
func (l *leases) changeLocked(g flotilla.GroupID, change func()) {
	returned := false
	defer func() {
		if !returned {
			l.queue.Abandon(g)
			l.unloaded[g] = &leaseCursor{from: math.MinInt64, notBefore: l.now() + RereadDelay}
		}
	}()
	change()
	returned = true
}

// leased is called when the machine of g has applied the grant or the renewal of a lease.
func (l *leases) leased(g flotilla.GroupID, lease mvcc.Lease) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.changeLocked(g, func() { l.queue.Renew(g, lease, l.now()) })
}

// ended is called when the lease with the given id has ended in the machine of g.
func (l *leases) ended(g flotilla.GroupID, id int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.changeLocked(g, func() { l.queue.End(g, id) })
}

// replaced is called when the machine of g has got another state, as from a snapshot, or has
// stopped. It drops the deadlines of g, and has loadAll read the leases of the new state, if there
// is one.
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
		for g, cursor := range due {
			if l.node.ctx.Err() != nil {
				return
			}
			err := l.node.guard.Do(g, "reading the leases", func() error {
				page, err := l.readPage(g, cursor.from, leasePage)
				if err == nil {
					l.addPage(g, cursor, page)
				}
				return err
			})
			if err != nil {
				l.node.log.Warn("cannot read a keyspace's leases: they do not expire while this node leads",
					"group", g, "error", err)
				cursor.notBefore = l.now() + RereadDelay
			}
		}
	}
}

// cursorsDue returns the cursors in unloaded whose time notBefore has come.
func (l *leases) cursorsDue() map[flotilla.GroupID]*leaseCursor {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.unloaded) == 0 {
		return nil
	}
	due := map[flotilla.GroupID]*leaseCursor{}
	for g, cursor := range l.unloaded {
		if cursor.notBefore <= l.now() {
			due[g] = cursor
		}
	}
	return due
}

// addPage gives the queue the page of leases that was read at cursor, and advances cursor. It does
// nothing if the machine was replaced meanwhile.
func (l *leases) addPage(g flotilla.GroupID, cursor *leaseCursor, page []mvcc.Lease) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.unloaded[g] != cursor {
		return
	}
	now := l.now()
	for _, lease := range page {
		l.changeLocked(g, func() { l.queue.Adopt(g, lease, now) })
		cursor.from = lease.ID + 1
	}
	// A page that is not full is the last. So is one that ends with the highest possible id, after
	// which cursor.from has overflowed.
	if len(page) < leasePage || page[len(page)-1].ID == math.MaxInt64 {
		delete(l.unloaded, g)
	}
}

// readPage reads up to limit leases from the file of g, beginning at the id from. It uses the disk,
// so the caller must not hold l.mu.
func (l *leases) readPage(g flotilla.GroupID, from int64, limit int) ([]mvcc.Lease, error) {
	m := l.node.store.Lookup(g)
	if m == nil || m.Summary().Leases == 0 {
		return nil, nil
	}
	return m.LeasesFrom(from, limit)
}

// fillFromFile fills batch with due leases that it reads from the keyspace's file. That is needed
// only for leases that did not fit in the queue's memory. batch.Wants reports whether the batch
// needs more leases from the file, and from which id on. For an ordinary batch it reports false,
// and fillFromFile does nothing.
func (l *leases) fillFromFile(batch *expiry.Batch) error {
	searchPage := func(page []mvcc.Lease) {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.changeLocked(batch.Group, func() { l.queue.Search(batch, page, l.now()) })
	}
	for from, wants := batch.Wants(); wants; from, wants = batch.Wants() {
		page, err := l.readPage(batch.Group, from, leasePage)
		if err != nil {
			return err
		}
		searchPage(page)
	}
	return nil
}

// usage returns the bytes of memory that the deadlines of g take, and the number of its leases for
// which the queue had no memory.
func (l *leases) usage(g flotilla.GroupID) (bytes, overflow int64) {
	m := l.node.store.Lookup(g)
	l.mu.Lock()
	defer l.mu.Unlock()
	// timed is the number of leases that have a deadline in the queue, and overflows says that
	// others did not fit.
	bytes, timed, overflows := l.queue.Usage(g)
	if overflows && m != nil {
		overflow = max(m.Summary().Leases-timed, 0)
	}
	return bytes, overflow
}

// updateLeader tells the queue whether this node may expire the leases of g. It returns the group's
// leader, or 0 if the local replica knows none or is out of service. It also returns the term if
// this node may expire the leases, and otherwise noTerm.
func (l *leases) updateLeader(g flotilla.GroupID) (flotilla.NodeID, flotilla.Term) {
	defer l.node.guard.Recover(g, panicLabelLeases, nil)
	l.mu.Lock()
	defer l.mu.Unlock()
	// Read the status under the lock, so that an older status never follows a newer one.
	replica, _ := l.node.host.Replica(g)
	if replica.Err != nil {
		replica.Leader = 0
	}
	if l.switched[g] {
		delete(l.switched, g)
		l.changeLocked(g, func() { l.queue.RenewAll(g, l.now()) })
	}
	if replica.Leader != l.node.host.NodeID() || !l.renewableLocked(g) {
		replica.Term = noTerm
	}
	l.changeLocked(g, func() { l.queue.Lead(g, replica.Term, l.now()) })
	return replica.Leader, replica.Term
}

// renewableLocked reports whether clients can renew the leases of g. Leases expire only then.
// Clients cannot renew while the keyspace follows a source, is being imported, is suspended, is
// sealed, or is held after the start of its only voter.
func (l *leases) renewableLocked(g flotilla.GroupID) bool {
	isStopped := l.sealed[g] || l.node.host.Group(g).Held()
	return !l.following[g] && !isStopped && !l.importing(g) && !l.node.host.View().IsSuspended(g)
}

// updateLink keeps the leases of g from expiring while g follows a source. No keep-alive reaches
// them meanwhile, so they get their full time once g stops following. Every replica does this,
// because any may lead next.
func (l *leases) updateLink(g flotilla.GroupID, link linkwire.Link) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if link.Follows() {
		l.following[g] = true
		l.changeLocked(g, func() { l.queue.Lead(g, noTerm, l.now()) })
	} else if l.following[g] {
		delete(l.following, g)
		l.restartLocked(g)
	}
}

// restartLocked has updateLeader give the leases of g their full time again.
func (l *leases) restartLocked(g flotilla.GroupID) { l.switched[g] = true }

// updateSeal is like updateLink, for the time in which g is sealed.
func (l *leases) updateSeal(g flotilla.GroupID, isSealed bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if isSealed {
		l.sealed[g] = true
		l.changeLocked(g, func() { l.queue.Lead(g, noTerm, l.now()) })
	} else {
		delete(l.sealed, g)
	}
	// A resumed keyspace is sealed again whenever its machine is loaded, and must go on expiring.
	l.restartLocked(g)
}

// justSwitched returns the groups that have stopped following a source, and whose leases
// updateLeader has yet to give their full time again.
func (l *leases) justSwitched() []flotilla.GroupID {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Collect(maps.Keys(l.switched))
}

// followSuspensions handles the keyspaces that were suspended or resumed since previous, an earlier
// view of the catalog. It stops the expiries of the suspended ones, and gives the leases of the
// resumed ones their full time again. Every replica does that, because any may lead next. It
// returns the present view, for the next call.
func (l *leases) followSuspensions(previous *catalog.View) *catalog.View {
	now := l.node.host.View()
	for g := range now.ChangedSince(previous) {
		if g.Access.Suspended == previous.IsSuspended(g.ID) {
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

// importing reports whether g is being imported. That lasts while its id is reserved for the
// import, and then until it has enough voters. Until then g takes no commands, so its leases cannot
// be renewed, and their time must not run.
func (l *leases) importing(g flotilla.GroupID) bool {
	view := l.node.host.View()
	_, reserved := view.FindImport(g)
	entry, _ := view.FindGroup(g)
	return reserved || view.AwaitsVoters(&entry)
}

// expireDue starts a goroutine for each batch of leases that is due, up to maxExpiring.
func (l *leases) expireDue() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for l.expiring < maxExpiring && l.node.ctx.Err() == nil {
		batch, due := l.nextBatchLocked()
		if !due {
			return
		}

		l.expiring++
		l.node.tasks.Go(func() { l.runBatchGuarded(batch) })
	}
}

// runBatchGuarded expires a batch, tells the queue the outcome, and starts the next due batches.
func (l *leases) runBatchGuarded(batch expiry.Batch) {
	defer l.node.guard.Recover(batch.Group, panicLabelLeases, nil)
	// appliedIn is the term in which all expiries of the batch were applied. It stays noTerm if
	// expire fails or panics, and the queue then offers the leases again.
	appliedIn := noTerm
	_ = l.node.guard.RunUnlessSuspended(batch.Group, panicLabelLeases, func() error {
		appliedIn = l.expire(&batch)
		return nil
	})
	guard.Locked(&l.mu, func() {
		l.expiring--
		l.changeLocked(batch.Group, func() { l.queue.Done(batch, appliedIn, l.now()) })
	})
	l.expireDue()
}

// nextBatchLocked returns a batch that is due, if there is one. It passes over a keyspace for which
// the queue panics.
func (l *leases) nextBatchLocked() (batch expiry.Batch, found bool) {
	for now := l.now(); !found; {
		g, due := l.queue.NextDue(now)
		if !due {
			break
		}
		l.node.guard.Try(g, panicLabelLeases, func() {
			l.changeLocked(g, func() { batch, found = l.queue.Due(now) })
		})
	}
	return batch, found
}

// expire proposes the expiries of a batch. It returns batch.Term if all of them were applied in
// that term, or noTerm if any must be tried again.
func (l *leases) expire(batch *expiry.Batch) flotilla.Term {
	appliedIn := batch.Term
	if err := l.fillFromFile(batch); err != nil {
		appliedIn = noTerm
		l.postponedWarning.Do(func() {
			l.node.log.Warn("cannot search a keyspace for leases that are due", "group", batch.Group, "error", err)
		})
	}

	ctx, cancel := context.WithTimeout(l.node.ctx, expireTimeout)
	defer cancel()
	commands := make([][]byte, len(batch.Leases))
	for i, lease := range batch.Leases {
		commands[i] = batch.Command(lease)
	}

	var proposals []*flotilla.Proposal
	// An expiry deletes the lease's keys, and recording those deletions takes disk space.
	for i, refusal := range l.node.diskSpace.admitDeletes(ctx, batch.Group, commands) {
		if refusal != nil {
			appliedIn = noTerm
			l.postponedWarning.Do(func() {
				l.node.log.Warn("a lease cannot expire until there is disk space",
					"group", batch.Group, "error", refusal)
			})
			continue
		}
		proposals = append(proposals, l.node.host.Group(batch.Group).ProposeAsync(ctx, commands[i]))
	}

	for _, p := range proposals {
		if result, err := p.Result(); err != nil || result.Term != batch.Term || !isFinalResult(result.Value) {
			appliedIn = noTerm
		}
	}
	return appliedIn
}

// isFinalResult reports whether the result of an expiry is final: the lease has ended, or was
// renewed or revoked before. Any other refusal, as under the alarm CORRUPT, leaves the lease due.
func isFinalResult(result []byte) bool {
	_, err := mvccwire.ReadAnswer(result)
	return err == nil || err == mvccwire.ErrLeaseNotFound
}
