package check

import (
	"fmt"
	"maps"
	"slices"
	"time"
)

// leaderGrace is how long a new leader must wait after its election before it expires a lease. For
// a lease with a shorter TTL, it must wait only for that TTL.
const leaderGrace = time.Minute

// Leases checks the leases of one keyspace. No lease may expire early. While the leader stays the
// same, none may remain long after it is due.
//
// The simulation calls a method for each event of a lease, and Leases keeps its own record of the
// live leases. A method returns an error if the event breaks a rule. A keep-alive is a client's
// request to renew a lease. It either goes through the log (Renewed), or the leader answers it from
// memory (Extended).
//
// All times are simulated ones, as durations since the start of the run.
type Leases struct {
	live map[int64]lease
	// expired has the time of each expiry.
	expired map[int64]time.Duration
}

// lease is a live lease. renewed is the time of its last renewal, or else of its grant.
type lease struct{ ttl, renewed time.Duration }

// IsLive reports whether a lease was granted and has not ended.
func (l *Leases) IsLive(id int64) bool {
	_, isLive := l.live[id]
	return isLive
}

// Count returns how many leases are live.
func (l *Leases) Count() int { return len(l.live) }

// Granted records a grant when the first node applies it.
func (l *Leases) Granted(id int64, ttl, now time.Duration) {
	set(&l.live, id, lease{ttl, now})
}

// Renewed checks a keep-alive when the first node applies it. ttl is the TTL in the keyspace's
// answer, which must be 0 for a lease that has ended.
func (l *Leases) Renewed(id int64, ttl, now time.Duration) error {
	if want := l.live[id].ttl; ttl != want {
		return fmt.Errorf("lease %d is renewed for %v, want %v", id, ttl, want)
	}
	if l.IsLive(id) {
		l.Granted(id, ttl, now)
	}
	return nil
}

// Extended checks a keep-alive that a leader has acknowledged from memory, without a log entry.
// asked is when the client sent it. The answer has promised the lease until asked+ttl, so the lease
// must not have expired before that time.
func (l *Leases) Extended(id int64, ttl, asked time.Duration) error {
	if at, expired := l.expired[id]; expired && at < asked+ttl {
		return fmt.Errorf("lease %d has expired at %v, but a keep-alive of %v gets it %v", id, at, asked, ttl)
	}
	if was, isLive := l.live[id]; isLive {
		l.Granted(id, was.ttl, max(was.renewed, asked))
	}
	return nil
}

// Revoked records that a client has ended a lease.
func (l *Leases) Revoked(id int64) { delete(l.live, id) }

// Expired checks an expiry when the first node applies it. elected is when the leader that has
// proposed the expiry was elected.
func (l *Leases) Expired(id int64, elected, now time.Duration) error {
	was := l.live[id]
	delete(l.live, id)
	set(&l.expired, id, now)
	// The lease must have had its whole TTL since the last renewal, and its grace period since the
	// election.
	if due := max(was.renewed+was.ttl, elected+min(was.ttl, leaderGrace)); now < due {
		return fmt.Errorf("lease %d of %v expires %v early: renewed at %v, leader elected at %v",
			id, was.ttl, due-now, was.renewed, elected)
	}
	return nil
}

// CheckNotOverdue checks that no lease is overdue by more than slack. steady is the time since
// which the keyspace has had no faults and no elections. A lease's TTL is counted from then, or
// from its last renewal if that is later.
func (l *Leases) CheckNotOverdue(steady, slack, now time.Duration) error {
	for _, id := range slices.Sorted(maps.Keys(l.live)) {
		if was := l.live[id]; now > max(was.renewed, steady)+was.ttl+slack {
			return fmt.Errorf("lease %d of %v is still live: renewed at %v, leader steady since %v",
				id, was.ttl, was.renewed, steady)
		}
	}
	return nil
}
