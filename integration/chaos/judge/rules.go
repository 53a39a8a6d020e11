package judge

import (
	"maps"
	"slices"
	"time"

	"flotilla/internal/testutil/history"
)

// This file has the simple judges: those of leases, locks, hashes and the amount of load. Each is a
// method of Board that takes one observation of the clients, and counts or rejects it.

// Lease describes a lease that has expired without being revoked.
type Lease struct {
	ID  int64
	TTL time.Duration
	// Renewed is when the client sent the last grant or renewal that succeeded. Gone is when the
	// client learned that the lease had ended.
	Renewed, Gone time.Time
	// ClockRate is the highest rate at which any node's monotonic clock ran between Renewed and
	// Gone. It is at least 1, the rate of a correct clock. It is infinite if a clock has jumped.
	ClockRate float64
}

// Lease checks that l lived for at least its TTL. Nodes measure the TTL on their own clocks, so a
// fast clock may shorten it. With a ClockRate of 2, a lease of 10 s must live for 5 s.
func (b *Board) Lease(l Lease) {
	b.Count(Leases, 1)
	if lived := l.Gone.Sub(l.Renewed); float64(lived) < float64(l.TTL)/l.ClockRate {
		b.Reject(Leases, "lease %x of %v was gone %v after its renewal, with clocks at a rate of up to %g",
			l.ID, l.TTL, lived, l.ClockRate)
	}
}

// LockedWrite describes a transaction that a client made while it held a lock.
//
// Each client that wants the lock creates a key, which is called its claim. The revision that
// created the claim is the client's token. The claims form a queue, and the one with the lowest
// token holds the lock. The transaction succeeded only if the client's claim still existed.
type LockedWrite struct {
	// Revision is the revision of the transaction, and Token is the token of its client.
	Revision int64
	Token    int64
	Queue    []int64 // the tokens of all claims that the transaction saw
	Fence    int64   // the token of the holder that made the previous such transaction, or 0
}

// LockedWrite checks that no other client held the lock at the time of the write. It compares
// tokens and uses no clock. A client may wrongly believe that it still holds the lock, but then its
// claim is gone, and its transaction fails.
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

// Hashes checks that all nodes gave the same hash of a keyspace at one revision.
func (b *Board) Hashes(keyspace string, revision int64, byNode map[int]Hash) {
	b.Count(Hashes, len(byNode))
	// Compact leaves one element only if all hashes are equal.
	if len(slices.Compact(slices.Collect(maps.Values(byNode)))) > 1 {
		b.Reject(Hashes, "keyspace %s at revision %d, by node: %+v", keyspace, revision, byNode)
	}
}

// LoadStats counts the requests of a run. The load of a run consists of several workloads, each of
// which makes one kind of request.
type LoadStats struct {
	// Outcomes has an entry for each workload that was meant to run. The entry counts the
	// workload's requests, and is indexed by history.OK, history.Refused and history.Unknown.
	Outcomes map[string][3]int
	// Due is the number of requests that each workload would have made if nothing had failed,
	// roughly.
	Due map[string]int
	// Judges lists the judges that must have had something to check.
	Judges []Name
	// LeadersLost counts the steps that have aimed at a leader to test the survivors, and
	// CoveredAtLeaders the writes that had to survive the loss of a leader.
	LeadersLost, CoveredAtLeaders int
}

// LoadStats checks that the load did enough for the other results to mean something. A fifth of all
// requests must have succeeded. In each workload, the successful requests must be more than a tenth
// of stats.Due. Each judge in stats.Judges must have had something to check. So must that
// of lost leaders, or else a build whose elections are all too long to be judged would pass.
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

	// A single step may miss the leader, or meet a split vote.
	const enoughLeaders = 3
	if stats.LeadersLost >= enoughLeaders && stats.CoveredAtLeaders == 0 {
		b.Reject(RealLoad, "%d steps took a leader away, and every write that met one was exempt", stats.LeadersLost)
	}

	results := b.Results()
	for _, judge := range stats.Judges {
		if !slices.ContainsFunc(results, func(v Result) bool { return v.Judge == judge && v.Checked+v.Rejected > 0 }) {
			b.Reject(RealLoad, "the judge %q had nothing to check", judge)
		}
	}
}
