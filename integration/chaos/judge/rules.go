package judge

import (
	"maps"
	"slices"
	"time"

	"flotilla/internal/testutil/history"
)

// Lease describes a lease that nobody revoked.
type Lease struct {
	ID  int64
	TTL time.Duration
	// Renewed is when the last grant or renewal that succeeded was sent. Gone is when an answer
	// said that the lease had ended.
	Renewed, Gone time.Time
	// ClockRate is the highest rate at which any node's monotonic clock ran in between, at least 1.
	// It is infinite after a jump.
	ClockRate float64
}

// Lease judges that l lived for its TTL. Nodes count that on their own clocks, so a fast clock may
// shorten it in proportion.
func (b *Board) Lease(l Lease) {
	b.Count(Leases, 1)
	if lived := l.Gone.Sub(l.Renewed); float64(lived) < float64(l.TTL)/l.ClockRate {
		b.Reject(Leases, "lease %x of %v was gone %v after its renewal, with clocks at a rate of up to %g",
			l.ID, l.TTL, lived, l.ClockRate)
	}
}

// LockedWrite is one transaction by a client that had acquired a lock, and whose key in the lock's
// queue still existed. A holder's token is the revision that created that key.
type LockedWrite struct {
	Revision int64
	Token    int64
	Queue    []int64 // the tokens of all queued keys that the transaction saw
	Fence    int64   // the token of the holder that made the last such transaction before, or 0
}

// LockedWrite judges that the holder was alone. It uses no clock: a client may believe in a lock
// that it has lost, but then its key is gone.
func (b *Board) LockedWrite(h LockedWrite) {
	b.Count(Locks, 1)
	switch {
	case !slices.Contains(h.Queue, h.Token):
		b.Reject(Locks, "at revision %d, holder %d wrote without its claim; the claims were %v",
			h.Revision, h.Token, h.Queue)
	case slices.Min(h.Queue) < h.Token:
		b.Reject(Locks, "at revision %d, holder %d wrote while the earlier claim %d stood",
			h.Revision, h.Token, slices.Min(h.Queue))
	case h.Fence > h.Token:
		b.Reject(Locks, "at revision %d, holder %d wrote after the later holder %d", h.Revision, h.Token, h.Fence)
	}
}

// Hash is a node's answer to HashKV.
type Hash struct {
	Sum       uint32
	Compacted int64
}

// Hashes judges that all nodes gave the same hash of a keyspace at one revision.
func (b *Board) Hashes(keyspace string, revision int64, byNode map[int]Hash) {
	b.Count(Hashes, len(byNode))
	if len(slices.Compact(slices.Collect(maps.Values(byNode)))) > 1 {
		b.Reject(Hashes, "keyspace %s at revision %d, by node: %+v", keyspace, revision, byNode)
	}
}

// LoadStats is how much a load did.
type LoadStats struct {
	// Outcomes counts the requests of each workload that was to run, by Outcome.
	Outcomes map[string][3]int
	// Due is the number of requests that each workload would have made if nothing had failed,
	// roughly.
	Due map[string]int
	// Judges are those that the workloads were to feed.
	Judges []Name
}

// LoadStats judges that the other results mean something. A fifth of all requests must have
// succeeded, and in each workload more than a tenth of those that were due. Each judge must have
// had something to check.
func (b *Board) LoadStats(e LoadStats) {
	ok, all := 0, 0
	for _, workload := range slices.Sorted(maps.Keys(e.Outcomes)) {
		n := e.Outcomes[workload]
		ok = ok + n[history.OK]
		all = all + n[history.OK] + n[history.Refused] + n[history.Unknown]
		if 10*n[history.OK] <= e.Due[workload] {
			b.Reject(RealLoad, "%d requests of the workload %s succeeded, of %d that were due",
				n[history.OK], workload, e.Due[workload])
		}
	}

	b.Count(RealLoad, all)
	if 5*ok < all {
		b.Reject(RealLoad, "%d requests succeeded, of %d that were made", ok, all)
	}

	results := b.Results()
	for _, judge := range e.Judges {
		if !slices.ContainsFunc(results, func(v Result) bool { return v.Judge == judge && v.Checked+v.Rejected > 0 }) {
			b.Reject(RealLoad, "the judge %q had nothing to check", judge)
		}
	}
}
