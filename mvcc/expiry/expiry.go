// Package expiry decides when the leases of a node's keyspaces are due to expire. It has no clock,
// goroutine or lock: the caller passes the time, as a duration since a moment of its choice.
//
// A lease has a TTL, which is called its full time here. Its holder is the client that renews it.
// Every replica counts the full time from the moment at which it applied the last grant or renewal.
// That moment comes after the holder's request, so no replica's deadline is early. Only a leader
// acts on its deadlines, by proposing an expiry to the log. A short lease can also be renewed at
// the leader alone (Queue.Extend). server/keyspaces/DESIGN.md#leases has the reasons.
//
// A queue from NewWithin has bounded memory. The leases that do not fit in it still expire, but may
// be late (overflow.go).
package expiry

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/tidwall/btree"

	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/ownfield"
	"flotilla/internal/format/state"
	"flotilla/raft/wire"
)

const (
	// Grace is the least time that every lease has left after a change of leader, so that its
	// holder can reconnect. A lease with a shorter TTL gets its full time instead.
	Grace = time.Minute
	// MaxBatch is the maximum number of leases in a Batch. It bounds how long an expiry delays the
	// keyspace's other commands.
	MaxBatch = 128
	// retryBackoff is the wait after a Batch that has failed and ended no lease of the queue.
	retryBackoff = 500 * time.Millisecond
)

// Lease is a lease as its last grant or renewal left it. Its Stamp is the sequence number of that
// grant or renewal in the keyspace.
type Lease = state.Lease

// Batch holds leases of one group that this node, as its leader in Term, has found due. The caller
// proposes a Command for each, and then calls Queue.Done.
type Batch struct {
	Group  wire.GroupID
	Term   wire.Term
	Leases []Lease
	// origin is the group's state when the Batch was made. Done compares it with the present one.
	origin *group

	// These are set in a Batch that searches the machine for due leases that are not in the queue
	// (overflow.go). searching says that the search must go on, at the lease id searchFrom.
	// searched counts the leases that it has looked at.
	isSearch, searching bool
	searchFrom          int64
	searched            int
}

// Command returns the command that ends l. It has no effect if l is renewed through the log first,
// or if it enters the log in another term.
func (b Batch) Command(l Lease) []byte {
	return mvccwire.AppendInt(mvccwire.Expire(l.ID, l.Stamp), ownfield.ExpireTerm, int64(b.Term))
}

// Queue holds the deadlines of one node. It is not safe for concurrent use. Its caller does this:
//
//  1. It reports each applied grant or renewal with Renew, each lease's end with End, and each
//     change of leadership with Lead.
//  2. It calls Due, which returns a Batch of leases whose time is up in a group that this
//     node leads.
//  3. It proposes an expiry for each of them, and calls Done. An expiry names the lease's stamp, so
//     it has no effect if a renewal through the log has come first.
//
// If a group's state is replaced, the caller calls Forget, reads the leases from the state machine,
// and passes each to Adopt.
//
// The queue may have no memory for some leases. It then keeps only a summary of them, the group's
// overflow, which gives deadlines that are never early. When such a deadline has come, Due returns
// a Batch without leases, and the caller searches the state machine for the due ones (overflow.go).
type Queue struct {
	groups map[wire.GroupID]*group    // only groups with leases
	terms  map[wire.GroupID]wire.Term // only groups that this node leads
	// byDeadline orders the groups that this node leads and that have no Batch under way.
	byDeadline *btree.BTreeG[entry[wire.GroupID]]
	// tracked is the number of leases in all groups, and capacity is its limit.
	tracked, capacity int64
	// nextSearchAt limits the rate of searches. Each lease that a search looks at adds searchPace
	// to this time, and the next search of the group that was searched waits until then.
	nextSearchAt time.Duration
	// abandoned has the groups that Abandon was called for.
	abandoned map[wire.GroupID]bool
}

// group holds the leases of one Raft group, by id and by deadline. Leases for which the queue has
// no memory are not held one by one. The overflow stands for them all, and the leader finds the due
// ones by searching the state machine.
type group struct {
	// leases is a B-tree because a built-in map would keep the memory of the leases that
	// have ended.
	leases      btree.Map[int64, timedLease]
	overflow    *overflow // nil while all leases fit in the queue
	deadlines   *btree.BTreeG[entry[int64]]
	scheduledAt time.Duration // the group's key in Queue.byDeadline
	// notBefore is the earliest time for the group's next Batch.
	notBefore time.Duration
	hasBatch  bool // a Batch is under way
}

// timedLease is a lease in the queue, with the time at which it is due.
type timedLease struct {
	Lease
	deadline time.Duration
	// dueIn is the last term in which this lease, with its present stamp, was put into a Batch.
	// That expiry may be applied at any time in that term, even after its proposal has seemed
	// to fail.
	dueIn wire.Term
}

// entry is an id and its time in a schedule.
type entry[ID cmp.Ordered] struct {
	at time.Duration
	id ID
}

// newSchedule returns an empty set of entries, ordered by time and then by id.
func newSchedule[ID cmp.Ordered]() *btree.BTreeG[entry[ID]] {
	less := func(a, b entry[ID]) bool { return a.at < b.at || (a.at == b.at && a.id < b.id) }
	return btree.NewBTreeGOptions(less, btree.Options{NoLocks: true})
}

// New returns an empty queue that takes any number of leases.
func New() *Queue { return NewWithin(math.MaxInt64) }

// NewWithin returns an empty queue whose leases take at most the given number of bytes. Such a
// queue can return a Batch that has yet to find its leases, so the caller must check Batch.Wants.
func NewWithin(bytes int64) *Queue {
	return &Queue{
		groups:     map[wire.GroupID]*group{},
		terms:      map[wire.GroupID]wire.Term{},
		byDeadline: newSchedule[wire.GroupID](),
		capacity:   bytes / leaseBytes,
		abandoned:  map[wire.GroupID]bool{},
	}
}

// Renew gives a lease its full time. Call it when a grant or a renewal was applied.
func (q *Queue) Renew(id wire.GroupID, l Lease, now time.Duration) {
	g := q.groupOf(id)
	switch {
	case g.has(l.ID):
		g.set(l, fullTime(l, now))
	case q.hasCapacity(g, l) && !g.overflow.covers(l):
		// The lease is new to the queue, and there is room for it. It is not added if its stamp
		// lies in a range of the overflow. A search may then have found it and proposed its expiry
		// without setting dueIn, and Extend would wrongly renew it.
		q.add(g, l, now)
	default:
		g.addToOverflow(l, now)
		// The overflow does not record which lease was renewed. So if Adopt is later given a lease,
		// it cannot tell whether that is out of date. From now on Adopt must put all leases into
		// the overflow.
		g.overflow.takesAdopted = true
	}
	q.schedule(id, g)
}

// groupOf returns the state of a group, which it creates if there is none.
func (q *Queue) groupOf(id wire.GroupID) *group {
	g := q.groups[id]
	if g == nil {
		g = &group{deadlines: newSchedule[int64]()}
		q.groups[id] = g
	}
	return g
}

// InMemory reports whether a lease with this TTL, in seconds, may be renewed without the log. That
// holds up to Grace: a new leader gives such a lease its full time, and so need not know of the
// renewal.
func InMemory(ttl int64) bool { return ttl <= int64(Grace/time.Second) }

// Extend gives a lease its full time at this node alone, and reports whether the holder may be told
// so. If not, the renewal must go through the log.
//
// After the holder's request has arrived, the caller must have found the lease with a linearizable
// read, and this node must have led in term both before and after that read. Then no leader can end
// the lease early:
//
//   - An earlier leader's expiry would have been applied before the read.
//   - A later leader was elected after the request, and counts the full time from its election.
//   - This leader may have proposed an expiry in this term. Extend refuses in that case (dueIn).
func (q *Queue) Extend(id wire.GroupID, lease int64, term wire.Term, now time.Duration) bool {
	g := q.groups[id]
	leadsInTerm := term != 0 && q.terms[id] == term
	if g == nil || !leadsInTerm || q.abandoned[id] {
		return false
	}
	l, known := g.leases.Get(lease)
	if !known || !InMemory(l.TTL) || l.dueIn == term {
		return false
	}
	g.set(l.Lease, fullTime(l.Lease, now))
	q.schedule(id, g)
	return true
}

// TTL returns the seconds that a lease was granted for, or 0 if the queue does not know it.
func (q *Queue) TTL(id wire.GroupID, lease int64) int64 {
	if g := q.groups[id]; g != nil {
		return g.get(lease).TTL
	}
	return 0
}

// RenewAll gives every lease of a group its full time.
func (q *Queue) RenewAll(id wire.GroupID, now time.Duration) {
	g := q.groups[id]
	if g == nil {
		return
	}
	for _, l := range g.dueBy(math.MaxInt64, g.leases.Len()) {
		g.set(l, fullTime(l, now))
	}
	if g.overflow != nil {
		g.overflow.renewAll(now)
	}
	q.schedule(id, g)
}

// Adopt adds an existing lease to the queue. It is Renew for a lease that was read from the machine
// after Forget. If Renew has put the lease into the queue meanwhile, that entry is newer, and Adopt
// does nothing.
func (q *Queue) Adopt(id wire.GroupID, l Lease, now time.Duration) {
	if _, known := q.Remaining(id, l.ID, now); !known {
		g := q.groupOf(id)
		mustOverflow := g.overflow != nil && g.overflow.takesAdopted
		if q.hasCapacity(g, l) && !mustOverflow {
			q.add(g, l, now)
		} else {
			g.addToOverflow(l, now)
		}
		q.schedule(id, g)
	}
}

// End removes a lease.
func (q *Queue) End(id wire.GroupID, lease int64) {
	if g := q.groups[id]; g != nil {
		q.remove(g, lease)
		q.schedule(id, g)
	}
}

// Forget removes all leases of a group.
func (q *Queue) Forget(id wire.GroupID) {
	if g := q.groups[id]; g != nil {
		q.tracked -= int64(g.leases.Len())
		// Keep only g.scheduledAt, which schedule needs to find the group's entry in byDeadline.
		*g = group{scheduledAt: g.scheduledAt}
		q.schedule(id, g)
	}
}

// Abandon is like Forget, for use after a panic, which may have left the queue's data for the group
// half changed. It reads none of that data. The queue then does not know which expiries were
// proposed, so Extend refuses the group's leases from then on.
func (q *Queue) Abandon(id wire.GroupID) {
	delete(q.groups, id)
	q.abandoned[id] = true
	for _, e := range q.byDeadline.Items() {
		if e.id == id {
			q.byDeadline.Delete(e)
		}
	}
	q.tracked = 0
	for _, g := range q.groups {
		q.tracked += int64(g.leases.Len())
	}
}

// Lead records the term in which this node leads a group, or 0 if it does not. In a new term, the
// deadlines are extended as described at Grace.
func (q *Queue) Lead(id wire.GroupID, term wire.Term, now time.Duration) {
	if q.terms[id] == term {
		return
	}
	q.terms[id] = term
	if term == 0 {
		delete(q.terms, id)
	}
	if g := q.groups[id]; g != nil {
		if term != 0 {
			g.grantGrace(now)
		}
		q.schedule(id, g)
	}
}

// Remaining returns the time that a lease has left, and whether the queue knows the lease.
func (q *Queue) Remaining(id wire.GroupID, lease int64, now time.Duration) (time.Duration, bool) {
	g := q.groups[id]
	if g == nil {
		return 0, false
	}
	l, known := g.leases.Get(lease)
	return max(l.deadline-now, 0), known
}

// NextDue returns the group whose Batch Due would return, if there is one. It reads no group's
// data, so it is safe to call even if that data is damaged.
func (q *Queue) NextDue(now time.Duration) (wire.GroupID, bool) {
	first, found := q.byDeadline.Min()
	return first.id, found && first.at <= now
}

// Due returns leases whose expiry this node should propose, if there are any. Their group yields no
// further Batch until Done.
func (q *Queue) Due(now time.Duration) (Batch, bool) {
	id, due := q.NextDue(now)
	if !due {
		return Batch{}, false
	}

	g := q.groups[id]
	g.hasBatch = true
	q.schedule(id, g)
	b := Batch{Group: id, Term: q.terms[id], origin: g}
	// If a search is due first, return a Batch without leases, which the caller fills by searching.
	if g.overflow.searchAt() < g.firstDeadline() {
		g.overflow.beginSearch(&b)
		return b, true
	}

	// Mark the leases as due in this term, so that Extend refuses them.
	b.Leases = g.dueBy(now, MaxBatch)
	for _, l := range b.Leases {
		due := g.get(l.ID)
		due.dueIn = b.Term
		g.leases.Set(l.ID, due)
	}
	return b, true
}

// Done ends a Batch. appliedIn is the term in which all its commands were applied, or else 0. The
// group's next turn comes after all other groups that are due already, so many expiries in one
// group starve no other.
func (q *Queue) Done(b Batch, appliedIn wire.Term, now time.Duration) {
	g := q.groups[b.Group]
	// The group was dropped while the Batch was under way.
	if g != b.origin {
		return
	}

	// Assume a failure. If the commands were applied, the backoff is lifted below.
	g.hasBatch, g.notBefore = false, now+retryBackoff
	if b.isSearch {
		q.endSearch(b, appliedIn, now)
	} else if slices.ContainsFunc(b.Leases, func(l Lease) bool { return !g.has(l.ID) }) {
		// Some leases have ended, so the group takes commands, if only a few at a time. With a wait
		// after each such Batch, the others would expire far too late.
		g.notBefore = now
	}
	if appliedIn == b.Term {
		g.notBefore = now
		for _, l := range b.Leases {
			// Applying an expiry normally removes the lease, through End. If it is still here with
			// the same stamp, it had already ended when Adopt added it from an older read of the
			// machine. No End will come for it, so remove it here.
			if g.get(l.ID).Lease == l {
				q.remove(g, l.ID)
			}
		}
	}
	q.schedule(b.Group, g)
}

// schedule repositions g in Queue.byDeadline after any change. It leaves g out while this node does
// not lead it or a Batch is under way, and drops a group without leases altogether.
func (q *Queue) schedule(id wire.GroupID, g *group) {
	q.byDeadline.Delete(entry[wire.GroupID]{g.scheduledAt, id})
	switch {
	case g.leases.Len() == 0 && g.overflow == nil:
		delete(q.groups, id)
	case q.terms[id] != 0 && !g.hasBatch:
		g.scheduledAt = max(min(g.firstDeadline(), g.overflow.searchAt()), g.notBefore)
		q.byDeadline.Set(entry[wire.GroupID]{g.scheduledAt, id})
	}
}

func (q *Queue) add(g *group, l Lease, now time.Duration) {
	q.tracked++
	g.set(l, fullTime(l, now))
}

func (q *Queue) remove(g *group, lease int64) {
	if l, known := g.leases.Delete(lease); known {
		g.deadlines.Delete(entry[int64]{l.deadline, lease})
		q.tracked--
	}
}

func (g *group) has(lease int64) bool {
	_, known := g.leases.Get(lease)
	return known
}

// get returns the zero value for a lease that is not in the queue.
func (g *group) get(lease int64) timedLease {
	l, _ := g.leases.Get(lease)
	return l
}

// set stores l with a deadline. If the stamp is unchanged, an expiry that was proposed for the
// lease can still end it, so dueIn is kept.
func (g *group) set(l Lease, deadline time.Duration) {
	next := timedLease{Lease: l, deadline: deadline}
	if was, known := g.leases.Get(l.ID); known {
		g.deadlines.Delete(entry[int64]{was.deadline, l.ID})
		if was.Lease == l {
			next.dueIn = was.dueIn
		}
	}
	g.leases.Set(l.ID, next)
	g.deadlines.Set(entry[int64]{deadline, l.ID})
}

func (g *group) firstDeadline() time.Duration {
	if first, found := g.deadlines.Min(); found {
		return first.at
	}
	return never
}

// dueBy returns up to limit leases whose deadline is not after t, the earliest first.
func (g *group) dueBy(t time.Duration, limit int) (due []Lease) {
	g.deadlines.Scan(func(s entry[int64]) bool {
		if s.at > t {
			return false
		}
		due = append(due, g.get(s.id).Lease)
		return len(due) < limit
	})
	return due
}

// grantGrace extends each deadline that is less than Grace away, to Grace or to the lease's full
// time, whichever is less.
func (g *group) grantGrace(now time.Duration) {
	for _, l := range g.dueBy(now+Grace, g.leases.Len()) {
		g.set(l, min(fullTime(l, now), now+Grace))
	}
	if o := g.overflow; o != nil {
		o.electedAt = now
	}
}

// fullTime returns the deadline of a lease whose TTL begins now. An imported lease may have any
// TTL, so the result is capped instead of overflowing.
func fullTime(l Lease, now time.Duration) time.Duration {
	seconds := min(max(l.TTL, 0), int64((math.MaxInt64-now)/time.Second))
	return now + time.Duration(seconds)*time.Second
}
