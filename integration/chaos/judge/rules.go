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
// queue still existed. That key is the holder's claim, and the revision that created it is the
// holder's token.
type LockedWrite struct {
	Revision int64
	Token    int64
	Queue    []int64 // the tokens of all queued keys that the transaction saw
	Fence    int64   // the token of the holder that made the previous such transaction, or 0
}

// LockedWrite judges that no other client held the lock at the time of the write. It uses no clock:
// a client may believe that it holds a lock that it has lost, but then its key is gone.
func (b *Board) LockedWrite(w LockedWrite) {
	b.Count(Locks, 1)
	switch {
	case !slices.Contains(w.Queue, w.Token):
		b.Reject(Locks, "at revision %d, holder %d wrote without its claim; the claims were %v",
			w.Revision, w.Token, w.Queue)
	case slices.Min(w.Queue) < w.Token:
		b.Reject(Locks, "at revision %d, holder %d wrote while the earlier claim %d stood",
			w.Revision, w.Token, slices.Min(w.Queue))
	case w.Fence > w.Token:
		b.Reject(Locks, "at revision %d, holder %d wrote after the later holder %d", w.Revision, w.Token, w.Fence)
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
	// Compact leaves one element only if all hashes are equal.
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
	// Judges lists the judges that must have had something to check.
	Judges []Name
}

// LoadStats judges that the load did enough for the other results to mean something. A fifth of all
// requests must have succeeded, and in each workload more than a tenth of those that were due. Each
// judge must have had something to check.
func (b *Board) LoadStats(stats LoadStats) {
	ok, all := 0, 0
	for _, workload := range slices.Sorted(maps.Keys(stats.Outcomes)) {
		n := stats.Outcomes[workload]
		ok += n[history.OK]
		all += n[history.OK] + n[history.Refused] + n[history.Unknown]
		if 10*n[history.OK] <= stats.Due[workload] {
			b.Reject(RealLoad, "%d requests of the workload %s succeeded, of %d that were due",
				n[history.OK], workload, stats.Due[workload])
		}
	}

	b.Count(RealLoad, all)
	if 5*ok < all {
		b.Reject(RealLoad, "%d requests succeeded, of %d that were made", ok, all)
	}

	results := b.Results()
	for _, judge := range stats.Judges {
		if !slices.ContainsFunc(results, func(v Result) bool { return v.Judge == judge && v.Checked+v.Rejected > 0 }) {
			b.Reject(RealLoad, "the judge %q had nothing to check", judge)
		}
	}
}
