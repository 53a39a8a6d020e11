package keyspaces

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/guard"
	"flotilla/mvcc"
	"flotilla/mvcc/expiry"
	"flotilla/mvcc/mvccwire"
)

const (
	// expireEvery is how long a due lease may go unnoticed.
	expireEvery = 100 * time.Millisecond
	// maxExpiring is the number of keyspaces whose expiries may be under way at once.
	maxExpiring = 64
	// expireTimeout bounds one batch of expiries. It is repeated afterwards.
	expireTimeout = 5 * time.Second
	// rereadPause is the wait after the leases of a machine could not be read.
	rereadPause = 10 * time.Second
	// expiringLeases names this work in the report of a panic.
	expiringLeases = "the expiry of leases"
)

// leases keeps the deadlines of the node's replicas, and proposes the expiries of the keyspaces that it leads.
type leases struct {
	node  *Node
	began time.Time
	room  room // admits grants, and all other growth

	renewals  renewals
	postponed rate.Sometimes // logs the expiries that find no room

	mu    sync.Mutex
	queue *expiry.Queue
	// unread has the groups whose leases must be read from their machine, and from when on.
	unread   map[flotilla.GroupID]time.Duration
	expiring int // goroutines in expire
}

func newLeases(n *Node) *leases {
	l := &leases{node: n, began: time.Now(), queue: expiry.New(), unread: map[flotilla.GroupID]time.Duration{}}
	l.room.node, l.renewals.waiting = n, map[flotilla.GroupID][]renewal{}
	l.postponed.Interval = time.Minute
	n.store.Observe(mvcc.Observer{Leased: l.leased, LeaseEnded: l.ended, Replaced: l.replaced, Ended: l.replaced})
	return l
}

func (l *leases) start() {
	changes := sync.OnceValue(l.node.host.Follow) // a node without keyspaces follows no group
	timeToLiveService.Serve(l.node.host, l.serveTimeToLive)
	renewService.Serve(l.node.host, l.serveRenew)
	l.node.every(expireEvery, l.readAll)
	l.room.scarce.Store(true)
	roomService.Serve(l.node.host, l.room.serve)
	fitService.Serve(l.node.host, l.room.serveFit)
	indexService.Serve(l.node.host, l.node.serveIndex)
	l.node.every(shortageEvery, l.room.watchShortage())
	imports, seen := map[flotilla.GroupID]bool{}, l.node.host.View()
	l.node.every(expireEvery, func() {
		seen = l.followSuspensions(seen)
		for _, g := range append(changes().Take(), slices.Collect(maps.Keys(imports))...) {
			if l.importing(g) { // the feed does not tell when that ends
				imports[g] = true
			} else {
				delete(imports, g)
			}
			l.noteLeader(g)
		}
		l.expireDue()
	})
}

func (l *leases) now() time.Duration { return time.Since(l.began) }

func (l *leases) leased(g flotilla.GroupID, lease mvcc.Lease) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.queue.Renew(g, lease, l.now())
}

func (l *leases) ended(g flotilla.GroupID, id int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.queue.End(g, id)
}

func (l *leases) replaced(g flotilla.GroupID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.queue.Forget(g)
	l.unread[g] = 0
}

// readAll adopts the leases of the machines that were made or restored. It holds no lock while it reads a file.
func (l *leases) readAll() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, g := range slices.Collect(maps.Keys(l.unread)) {
		if l.unread[g] > l.now() || l.node.life.Err() != nil {
			continue
		}
		delete(l.unread, g)
		l.mu.Unlock()
		found, ok := l.read(g)
		l.mu.Lock()
		if _, replaced := l.unread[g]; replaced {
			continue
		}
		err := l.node.guard.Do(g, "reading the leases", func() error {
			for _, lease := range found {
				l.queue.Adopt(g, lease, l.now())
			}
			return nil
		})
		if !ok || err != nil {
			l.unread[g] = l.now() + rereadPause
		}
	}
}

func (l *leases) read(g flotilla.GroupID) (found []mvcc.Lease, ok bool) {
	defer l.node.guard.Recover(g, "reading the leases", nil)
	m := l.node.store.Lookup(g)
	if m == nil || m.Summary().Leases == 0 {
		return nil, true
	}
	found, err := m.Leases()
	if err != nil {
		l.node.log.Warn("cannot read a keyspace's leases: they do not expire while this node leads", "group", g, "error", err)
	}
	return found, err == nil
}

// noteLeader tells the queue whether this node leads g. It returns the leader that a replica in service knows, and the term if
// this node is in charge of the leases, or else 0.
func (l *leases) noteLeader(g flotilla.GroupID) (flotilla.NodeID, flotilla.Term) {
	defer l.node.guard.Recover(g, expiringLeases, nil)
	l.mu.Lock()
	defer l.mu.Unlock()
	s, _ := l.node.host.Replica(g) // under the lock, so that an older status never follows a newer one
	if s.Err != nil {
		s.Leader = 0
	}
	if s.Leader != l.node.host.NodeID() || l.importing(g) || l.node.host.View().IsSuspended(g) {
		s.Term = 0
	}
	l.queue.Lead(g, s.Term, l.now())
	return s.Leader, s.Term
}

// followSuspensions stops the expiries of the keyspaces that were suspended since was, and gives the leases of those that were
// resumed their full time. Every replica does that, because any may lead next. It returns the view that it has looked at.
func (l *leases) followSuspensions(was *catalog.View) *catalog.View {
	now := l.node.host.View()
	for g := range now.ChangedSince(was) {
		if g.Access.Suspended == was.IsSuspended(g.ID) {
			continue
		}
		if !g.Access.Suspended {
			_ = l.node.guard.Do(g.ID, expiringLeases, func() error {
				guard.Locked(&l.mu, func() { l.queue.RenewAll(g.ID, l.now()) })
				return nil
			})
		}
		l.noteLeader(g.ID)
	}
	return now
}

// importing reports whether g takes no commands yet. Its leases cannot be renewed then, so their time must not run.
func (l *leases) importing(g flotilla.GroupID) bool {
	view := l.node.host.View()
	_, reserved := view.FindImport(g)
	placed, _ := view.FindGroup(g)
	return reserved || view.AwaitsVoters(&placed)
}

// expireDue begins as many batches as are due and allowed.
func (l *leases) expireDue() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for l.expiring < maxExpiring && l.node.life.Err() == nil {
		b, due := l.queue.Due(l.now())
		if !due {
			return
		}
		l.expiring++
		l.node.tasks.Go(func() { l.expire(b) })
	}
}

// expire proposes a batch, then begins the next.
func (l *leases) expire(b expiry.Batch) {
	defer l.node.guard.Recover(b.Group, expiringLeases, nil)
	var appliedIn flotilla.Term
	_ = l.node.guard.Attempt(b.Group, expiringLeases, func() error { appliedIn = l.proposeExpiries(b); return nil })
	guard.Locked(&l.mu, func() {
		l.expiring--
		l.queue.Done(b, appliedIn, l.now())
	})
	l.expireDue()
}

// proposeExpiries returns the term in which all of b was applied, or 0.
func (l *leases) proposeExpiries(b expiry.Batch) flotilla.Term {
	ctx, cancel := context.WithTimeout(l.node.life, expireTimeout)
	defer cancel()
	commands := make([][]byte, len(b.Leases))
	for i, lease := range b.Leases {
		commands[i] = b.Command(lease)
	}
	var proposals []*flotilla.Proposal
	appliedIn := b.Term
	for i, refusal := range l.room.admitDeletes(ctx, b.Group, commands) {
		if refusal != nil {
			appliedIn = 0
			l.postponed.Do(func() {
				l.node.log.Warn("a lease cannot expire until there is room", "group", b.Group, "error", refusal)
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

// expired reports whether the answer to an expiry settles it: the lease has ended, or was renewed or revoked before. Any other
// refusal, as under the alarm CORRUPT, leaves the lease due.
func expired(answer []byte) bool {
	_, err := mvccwire.ReadAnswer(answer)
	return err == nil || err == mvccwire.ErrLeaseNotFound
}
