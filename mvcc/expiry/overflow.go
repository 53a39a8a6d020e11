package expiry

import (
	"cmp"
	"math"
	"slices"
	"time"

	"flotilla/raft/wire"
)

const (
	// leaseBytes is the memory that one lease takes in the Queue. Each group keeps its leases in
	// two B-trees, whose nodes may be half empty.
	leaseBytes = 192
	// The last 1/reserveDivisor of the queue's capacity is a reserve for small groups. A group is
	// small while it holds at most 1/smallGroupDivisor of the capacity.
	reserveDivisor    = 8
	smallGroupDivisor = 2048
	// A checkpoint records when a range of grants and renewals was applied (see overflow).
	// maxCheckpoints bounds the checkpoints of one group, checkpointBytes is the size of one, and
	// checkpointSpan is the time that a new one covers.
	maxCheckpoints  = 256
	checkpointBytes = 24
	checkpointSpan  = 250 * time.Millisecond
	// A search reads leases from the state machine (see overflow). All searches of a node together
	// look at one lease per searchPace, which is a million a second. After a pause they may run
	// faster, to make up for at most searchSlack of unused time.
	searchPace  = time.Microsecond
	searchSlack = 100 * time.Millisecond
	// maxSearched is the most leases that one search looks at. The Batch then ends, so that the
	// group's leases in the Queue get their turn to expire.
	maxSearched = 1 << 15
	// passInterval is the wait between two passes over the leases of a group.
	passInterval = 250 * time.Millisecond

	never time.Duration = math.MaxInt64
)

// overflow tracks the leases of one group that do not fit in the Queue.
//
// The Queue keeps a deadline in memory for each lease, up to a limit on memory. A group may have
// more leases than that, and they must expire too. The overflow does not list them, so its size
// does not depend on their number. All times in it are readings of the node's own clock, as
// durations.
//
// The group's state machine has the TTL and the stamp of each lease. The stamp is the sequence
// number of the lease's last grant or renewal. Stamps rise with time, so a few checkpoints tell for
// any stamp a time by which it was applied. For example, if a checkpoint says that stamp 900 was
// applied by 12:00:05, then a lease with stamp 850 and a TTL of 60 seconds is due by 12:01:05. Such
// a deadline may be late, but is never early.
//
// When the first of these deadlines has come, the leader makes a pass over all the machine's
// leases, to find those that are due. A pass is divided into searches. Each search fills one Batch,
// whose leases the leader then proposes to expire.
//
// A short lease in the queue can be renewed in memory alone, which leaves its stamp unchanged. A
// search judges by the stamp, and would expire that lease too early. Two rules prevent that:
//   - Searches skip the leases in the queue, and a lease is never moved from the queue to the
//     overflow.
//   - Once a search may have found a lease, the lease enters the queue only with a new stamp. That
//     stamp makes a pending expiry ineffective.
type overflow struct {
	checkpoints []checkpoint // by rising stamp; never empty
	// electedAt is when this node last became the leader, or zero if that was before the
	// overflow began.
	electedAt time.Duration
	// takesAdopted makes Queue.Adopt put all leases into the overflow, and none into the queue.
	// Adopt gets leases that were read from the machine earlier, and they may have been renewed, or
	// found by a search, since then. So it is set once Queue.Renew has put a lease into the
	// overflow, and, to enforce the second rule, once the first pass has begun.
	takesAdopted bool

	// nextPassAt is when the next pass must begin. It is the earliest deadline of the leases in the
	// overflow. During a pass, it covers only the leases that the pass has seen or that were
	// added since.
	nextPassAt time.Duration
	// While inPass is set, a pass over all leases is under way, and resumeID is the lease id at
	// which it goes on. notBefore is the earliest time for the next search.
	inPass    bool
	resumeID  int64
	notBefore time.Duration
}

// checkpoint covers the stamps after that of the previous checkpoint, up to and including its own.
// They were applied between the times first and last.
type checkpoint struct {
	stamp       uint64
	first, last time.Duration
}

// hasCapacity reports whether g may put l into the queue. q.tracked is the number of leases in the
// queue, of all groups. These rules keep one group from taking the whole capacity:
//
//   - A small group may use any free space, including the reserve.
//   - Any other group may add a lease while it holds fewer than there is free space outside the
//     reserve. So a single such group gets half of that space.
//   - For a short lease (InMemory), the group may hold twice as many as that. Outside the queue,
//     such a lease suffers most from a late expiry, and needs a log entry for each renewal.
func (q *Queue) hasCapacity(g *group, l Lease) bool {
	own := int64(g.leases.Len())
	free := q.capacity - q.capacity/reserveDivisor - q.tracked
	switch {
	case own <= q.capacity/smallGroupDivisor:
		return q.tracked < q.capacity
	case InMemory(l.TTL):
		return own < 2*free
	}
	return own < free
}

// Usage returns the memory that a group takes, the number of its leases in the queue, and whether
// it has an overflow.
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

// Estimate returns the time that the lease l has left, like Remaining. It also works for a lease in
// the overflow, for which it needs l's stamp and TTL from the machine.
func (q *Queue) Estimate(id wire.GroupID, l Lease, now time.Duration) (time.Duration, bool) {
	if g := q.groups[id]; g != nil && g.overflow != nil && !g.has(l.ID) {
		return max(g.overflow.deadline(l, now)-now, 0), true
	}
	return q.Remaining(id, l.ID, now)
}

// Wants reports whether b is a search that needs more leases to look at. If so, the caller reads
// some of the machine's leases, beginning at the id from, passes them to Queue.Search, and calls
// Wants again. Only a queue from NewWithin, which has a limit on memory, makes searches.
func (b Batch) Wants() (from int64, wants bool) { return b.searchFrom, b.searching }

// Search adds to b the leases of page that are due and not in the queue. page has the next leases
// that the caller has read from the machine, by rising id. An empty page says that there are
// no more.
func (q *Queue) Search(b *Batch, page []Lease, now time.Duration) {
	g := q.groups[b.Group]
	// If the group's state was replaced or its leadership has changed since b was made, end the
	// search. b.origin is the group as it was then.
	if g != b.origin || q.terms[b.Group] != b.Term {
		b.searching = false
		return
	}

	o := g.overflow
	// An empty page ends the pass, and so does the highest possible id.
	o.inPass = len(page) > 0
	for _, l := range page {
		deadline := o.deadline(l, now)
		if deadline <= now && !g.has(l.ID) {
			b.Leases = append(b.Leases, l)
		} else if deadline < o.nextPassAt && !g.has(l.ID) {
			o.nextPassAt = deadline // the next pass must begin in time for this lease
		}
		o.resumeID = l.ID + 1
		o.inPass = l.ID < math.MaxInt64
		b.searched++
		if len(b.Leases) == MaxBatch {
			break
		}
	}
	b.searchFrom = o.resumeID
	b.searching = o.inPass && len(b.Leases) < MaxBatch && b.searched < maxSearched
}

// beginSearch makes b a search. It continues the running pass, or else begins a new one.
func (o *overflow) beginSearch(b *Batch) {
	if !o.inPass {
		o.inPass = true
		o.takesAdopted = true
		o.resumeID = math.MinInt64
		o.nextPassAt = never
	}
	b.isSearch = true
	b.searching = true
	b.searchFrom = o.resumeID
}

// endSearch is called by Queue.Done when the Batch b of a search is finished. If a whole pass has
// found no lease that stays in the overflow, the overflow is removed.
func (q *Queue) endSearch(b Batch, appliedIn wire.Term, now time.Duration) {
	o := b.origin.overflow
	// Apply the node's rate limit. nextSearchAt advances by searchPace for each lease that was
	// looked at, and the group's next search waits until then.
	q.nextSearchAt = max(q.nextSearchAt, now-searchSlack) + time.Duration(b.searched)*searchPace
	o.notBefore = q.nextSearchAt
	// appliedIn is the term in which the batch's expiries were applied. If it is not the batch's
	// term, they may have had no effect, so another pass must find those leases again.
	if appliedIn != b.Term {
		o.nextPassAt = min(o.nextPassAt, now)
	}
	if o.inPass {
		return
	}
	o.notBefore = max(o.notBefore, now+passInterval)
	if o.nextPassAt == never {
		b.origin.overflow = nil
	}
}

// searchAt returns when the next search is due. o may be nil.
func (o *overflow) searchAt() time.Duration {
	switch {
	case o == nil:
		return never
	case o.inPass:
		return o.notBefore
	}
	return max(o.nextPassAt, o.notBefore)
}

// addToOverflow records a lease that stays outside the queue.
func (g *group) addToOverflow(l Lease, now time.Duration) {
	if g.overflow == nil {
		g.overflow = &overflow{checkpoints: []checkpoint{{l.Stamp, now, now}}, nextPassAt: never}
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
	o.nextPassAt = min(o.nextPassAt, o.deadline(l, now))
}

// covers reports whether the stamp of l is covered by a checkpoint. o may be nil.
func (o *overflow) covers(l Lease) bool {
	return o != nil && l.Stamp <= o.checkpoints[len(o.checkpoints)-1].stamp
}

// mergeCheckpoints makes room for a new checkpoint, by joining two neighbours. That makes the
// leases of the earlier one expire later. So it picks the pair whose joint span of time is smallest
// relative to its age. An old checkpoint matters only to leases with a long TTL, so each lease is
// late by only a small part of its TTL.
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

// renewAll treats all leases of the overflow as if they were renewed at the time now.
func (o *overflow) renewAll(now time.Duration) {
	o.checkpoints = []checkpoint{{o.checkpoints[len(o.checkpoints)-1].stamp, now, now}}
}

// deadline returns when a lease outside the queue is due. A lease whose stamp is beyond all
// checkpoints counts as renewed at the time now.
func (o *overflow) deadline(l Lease, now time.Duration) time.Duration {
	i, _ := slices.BinarySearchFunc(o.checkpoints, l.Stamp, func(c checkpoint, stamp uint64) int {
		return cmp.Compare(c.stamp, stamp)
	})
	renewed := now
	if i < len(o.checkpoints) {
		renewed = o.checkpoints[i].last
	}
	// The lease lasts for its TTL after the renewal. After an election it also lasts at least for
	// its TTL or for Grace, whichever is shorter, so that its holder can reconnect.
	deadline := max(fullTime(l, renewed), min(fullTime(l, o.electedAt), o.electedAt+Grace))
	// Stay below never, because overflow.nextPassAt has that value when no lease is left.
	return min(deadline, never-1)
}
