package expiry

import (
	"cmp"
	"math"
	"slices"
	"time"

	"flotilla/raft/wire"
)

const (
	// leaseBytes is what a lease takes in the two trees of its group, whose nodes may be
	// half empty.
	leaseBytes = 192
	// The last 1/reservePart of the queue's capacity is a reserve for small groups. A group is
	// small while it holds at most 1/smallGroupPart of the capacity.
	reservePart    = 8
	smallGroupPart = 2048
	// maxCheckpoints bounds the checkpoints of one group, checkpointBytes is the size of one, and
	// checkpointSpan is the time that a new one covers.
	maxCheckpoints  = 256
	checkpointBytes = 24
	checkpointSpan  = 250 * time.Millisecond
	// All searches of a node together look at one lease per searchPace. After a pause they may run
	// faster, to make up for at most searchSlack.
	searchPace  = time.Microsecond
	searchSlack = 100 * time.Millisecond
	// maxSearched is the number of leases after which a Batch ends its search, so that the group's
	// other leases do not wait.
	maxSearched = 1 << 15
	// passInterval is the wait between two passes over the leases of a group.
	passInterval = 250 * time.Millisecond

	never time.Duration = math.MaxInt64
)

// overflow stands for all leases of a group that do not fit in the Queue, which keeps a deadline in
// memory for each of the others. Its size does not depend on their number.
//
// The group's state machine has the TTL and the stamp of each lease. The stamp is the sequence
// number of the lease's last grant or renewal. Stamps rise with time, so a few checkpoints tell for
// any stamp a time by which it was applied. For example, if a checkpoint says that stamp 900 was
// applied by 12:00:05, then a lease with stamp 850 and a TTL of 60 seconds is due by 12:01:05. Such
// a deadline may be late, but is never early.
//
// When the first of these deadlines has come, the leader makes a pass over the machine's leases, to
// find those that are due. A pass consists of searches, each of which fills one Batch.
//
// A short lease in the queue can be renewed in memory alone, which leaves its stamp as it is. A
// search judges by the stamp, and would expire that lease too early. So searches skip the leases in
// the queue, and a lease never leaves the queue while it lasts. Once a search may have found a
// lease, it enters the queue only with a new stamp.
type overflow struct {
	checkpoints []checkpoint // by rising stamp; never empty
	// elected is when this node last became the leader, or zero if that was before the
	// overflow began.
	elected time.Duration
	// sealed keeps Queue.Adopt from putting leases into the queue. Adopt gets leases that were read
	// from the machine earlier, and they may have been renewed, or found by a search, since then.
	sealed bool

	// next is when the next pass must begin. No deadline is earlier, except those that the running
	// pass has yet to see.
	next time.Duration
	// While passing is set, a pass over all leases is under way, and from is the lease id at which
	// it goes on. notBefore is the earliest time for the next search.
	passing   bool
	from      int64
	notBefore time.Duration
}

// checkpoint says that the stamps after the previous checkpoint, up to this one, were applied by
// the time last. The earliest was recorded at the time first.
type checkpoint struct {
	stamp       uint64
	first, last time.Duration
}

// hasCapacity reports whether g may put l into the queue. The rules keep one group from taking all
// of it:
//
//   - A small group may use the whole capacity, including the reserve.
//   - Any other group may hold as many leases as are still free outside the reserve. Alone, it
//     gets half.
//   - For a short lease (InMemory) that bound is doubled. Outside the queue, such a lease suffers
//     most from a late expiry, and needs the log for each renewal.
func (q *Queue) hasCapacity(g *group, l Lease) bool {
	own := int64(g.leases.Len())
	free := q.capacity - q.capacity/reservePart - q.tracked
	switch {
	case own <= q.capacity/smallGroupPart:
		return q.tracked < q.capacity
	case InMemory(l.TTL):
		return own < 2*free
	}
	return own < free
}

// Usage returns the memory that a group takes, the number of its leases in the queue, and whether
// it may have others.
func (q *Queue) Usage(id wire.GroupID) (bytes, leases int64, overflows bool) {
	g := q.groups[id]
	if g == nil {
		return 0, 0, false
	}
	leases = int64(g.leases.Len())
	if g.overflow != nil {
		bytes = int64(cap(g.overflow.checkpoints)) * checkpointBytes
	}
	return bytes + leases*leaseBytes, leases, g.overflow != nil
}

// Estimate is Remaining for a lease that was read from the machine, and may not fit in the queue.
func (q *Queue) Estimate(id wire.GroupID, l Lease, now time.Duration) (time.Duration, bool) {
	if g := q.groups[id]; g != nil && g.overflow != nil && !g.has(l.ID) {
		return max(g.overflow.deadline(l, now)-now, 0), true
	}
	return q.Remaining(id, l.ID, now)
}

// Wants reports whether b has yet to find its leases. If so, the caller reads some of the machine's
// leases from that id on, passes them to Queue.Search, and asks again. This happens only with a
// queue from NewWithin.
func (b Batch) Wants() (from int64, wants bool) { return b.searchFrom, b.searching }

// Search adds to b the leases of page that are due and not in the queue. page has rising ids, and
// is empty after the last lease.
func (q *Queue) Search(b *Batch, page []Lease, now time.Duration) {
	g := q.groups[b.Group]
	// The group's state was replaced or its leadership has changed since b was made, so end
	// the search.
	if g != b.from || q.terms[b.Group] != b.Term {
		b.searching = false
		return
	}

	o := g.overflow
	// An empty page ends the pass, and so does the highest possible id.
	o.passing = len(page) > 0
	for _, l := range page {
		switch deadline := o.deadline(l, now); {
		case deadline > now && deadline >= o.next, g.has(l.ID):
			// The next pass comes soon enough for this lease, or the queue takes care of it.
		case deadline > now:
			o.next = deadline
		default:
			b.Leases = append(b.Leases, l)
		}
		o.from, o.passing = l.ID+1, l.ID < math.MaxInt64
		b.searched++
		if len(b.Leases) == MaxBatch {
			break
		}
	}
	b.searchFrom = o.from
	b.searching = o.passing && len(b.Leases) < MaxBatch && b.searched < maxSearched
}

// beginSearch has b go on with the running pass, or begin the next.
func (o *overflow) beginSearch(b *Batch) {
	if !o.passing {
		o.passing = true
		o.sealed = true
		o.from = math.MinInt64
		o.next = never
	}
	b.isSearch = true
	b.searching = true
	b.searchFrom = o.from
}

// endSearch is the part of Done for a search. If a whole pass has left no lease outside the queue,
// the overflow ends.
func (q *Queue) endSearch(b Batch, appliedIn wire.Term, now time.Duration) {
	o := b.from.overflow
	// Charge the search to the node's rate limit.
	q.searchedUntil = max(q.searchedUntil, now-searchSlack) + time.Duration(b.searched)*searchPace
	o.notBefore = q.searchedUntil
	// appliedIn is the term in which the batch's expiries were applied. If it is not the batch's
	// term, they may have had no effect, so another pass must find those leases again.
	if appliedIn != b.Term {
		o.next = min(o.next, now)
	}
	if o.passing {
		return
	}
	o.notBefore = max(o.notBefore, now+passInterval)
	if o.next == never {
		b.from.overflow = nil
	}
}

// searchAt returns when the next search is due. o may be nil.
func (o *overflow) searchAt() time.Duration {
	switch {
	case o == nil:
		return never
	case o.passing:
		return o.notBefore
	}
	return max(o.next, o.notBefore)
}

// addToOverflow records a lease that stays outside the queue.
func (g *group) addToOverflow(l Lease, now time.Duration) {
	if g.overflow == nil {
		g.overflow = &overflow{checkpoints: []checkpoint{{l.Stamp, now, now}}, next: never}
	}
	o := g.overflow
	switch newest := &o.checkpoints[len(o.checkpoints)-1]; {
	case o.covers(l):
		// The stamp has a checkpoint already.
	case now-newest.first < checkpointSpan:
		// The newest checkpoint is still young enough to take this stamp too.
		newest.stamp, newest.last = l.Stamp, now
	default:
		if len(o.checkpoints) == maxCheckpoints {
			o.mergeCheckpoints(now)
		}
		o.checkpoints = append(o.checkpoints, checkpoint{l.Stamp, now, now})
	}
	o.next = min(o.next, o.deadline(l, now))
}

// covers reports whether a checkpoint has the stamp of l. o may be nil.
func (o *overflow) covers(l Lease) bool {
	return o != nil && l.Stamp <= o.checkpoints[len(o.checkpoints)-1].stamp
}

// mergeCheckpoints joins the two neighbouring checkpoints that cover the least time relative to
// their age. So a lease expires late by only a small part of its TTL.
func (o *overflow) mergeCheckpoints(now time.Duration) {
	best, minLoss := 0, math.Inf(1)
	for i, c := range o.checkpoints[:len(o.checkpoints)-1] {
		if loss := float64(o.checkpoints[i+1].last-c.first) / float64(now-c.first); loss < minLoss {
			best, minLoss = i, loss
		}
	}
	o.checkpoints[best+1].first = o.checkpoints[best].first
	o.checkpoints = slices.Delete(o.checkpoints, best, best+1)
}

// renewAll gives all leases their full time.
func (o *overflow) renewAll(now time.Duration) {
	o.checkpoints = []checkpoint{{o.checkpoints[len(o.checkpoints)-1].stamp, now, now}}
}

// deadline returns when a lease outside the queue is due, including the Grace after an election. A
// lease whose stamp is beyond all checkpoints counts as renewed at this moment.
func (o *overflow) deadline(l Lease, now time.Duration) time.Duration {
	i, _ := slices.BinarySearchFunc(o.checkpoints, l.Stamp, func(c checkpoint, stamp uint64) int {
		return cmp.Compare(c.stamp, stamp)
	})
	renewed := now
	if i < len(o.checkpoints) {
		renewed = o.checkpoints[i].last
	}
	// The lease has its full time from the renewal. From the election, it has its full time or the
	// Grace, whichever is shorter.
	deadline := max(fullTime(l, renewed), min(fullTime(l, o.elected), o.elected+Grace))
	// Stay below never, because overflow.next has that value when no lease is left.
	return min(deadline, never-1)
}
