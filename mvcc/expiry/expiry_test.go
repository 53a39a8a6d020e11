package expiry

import (
	"math"
	"slices"
	"testing"
	"time"

	"flotilla/raft/wire"
)

// dueAt checks that nothing is due before at, and exactly these leases then.
func dueAt(t *testing.T, q *Queue, at time.Duration, want ...Lease) Batch {
	t.Helper()
	if b, due := q.Due(at - 1); due {
		t.Fatalf("%v is due before %v", b.Leases, at)
	}
	b, _ := q.Due(at)
	if !slices.Equal(b.Leases, want) {
		t.Fatalf("due at %v: %v, want %v", at, b.Leases, want)
	}
	return b
}

func TestALeaseCountsFromItsLastRenewal(t *testing.T) {
	q := New()
	q.Lead(1, 1, 0)
	q.Renew(1, Lease{ID: 7, TTL: 10, Stamp: 1}, 0)
	q.Renew(1, Lease{ID: 8, TTL: 5, Stamp: 2}, 0)
	q.Renew(1, Lease{ID: 9, TTL: math.MaxInt64, Stamp: 3}, time.Second)
	q.Renew(1, Lease{ID: 7, TTL: 10, Stamp: 4}, 3*time.Second)
	q.Adopt(1, Lease{ID: 7, TTL: 10, Stamp: 1}, 4*time.Second)
	q.End(1, 8)
	if left, _ := q.Remaining(1, 7, 5*time.Second); left != 8*time.Second {
		t.Errorf("%v left, want 8s", left)
	}
	b := dueAt(t, q, 13*time.Second, Lease{ID: 7, TTL: 10, Stamp: 4})
	q.Renew(1, Lease{ID: 7, TTL: 10, Stamp: 5}, 14*time.Second) // it overtakes the expiry
	q.Done(b, 1, 14*time.Second)
	dueAt(t, q, 24*time.Second, Lease{ID: 7, TTL: 10, Stamp: 5})
}

func TestANewLeaderGivesGrace(t *testing.T) {
	q := New()
	short := Lease{ID: 1, TTL: 10, Stamp: 1}
	long := Lease{ID: 2, TTL: 600, Stamp: 2}
	q.Renew(1, short, 0)
	q.Renew(1, long, 0)
	dueAt(t, q, time.Hour) // a follower proposes nothing
	q.Lead(1, 2, time.Hour)
	q.Lead(1, 2, time.Hour+time.Second)
	q.Done(dueAt(t, q, time.Hour+10*time.Second, short), 2, time.Hour+10*time.Second)
	dueAt(t, q, time.Hour+Grace, long)
}

func TestALongLeaseExpiresThoughLeadersChange(t *testing.T) {
	q, l := New(), Lease{ID: 1, TTL: 3600, Stamp: 1}
	q.Renew(1, l, 0)
	for i := range 12 {
		q.Lead(1, wire.Term(i%2*i), time.Duration(i)*5*time.Minute)
	}
	dueAt(t, q, time.Hour, l)
}

func TestAFailedExpiryIsRepeated(t *testing.T) {
	q, l, now := New(), Lease{ID: 1, TTL: 1, Stamp: 1}, time.Second
	q.Lead(1, 3, 0)
	q.Renew(1, l, 0)
	for _, appliedIn := range []wire.Term{0, 4, 3} {
		q.Done(dueAt(t, q, now, l), appliedIn, now)
		now += retryBackoff
	}
	q.Lead(1, 0, now)
	if len(q.groups)+len(q.terms)+q.byDeadline.Len() > 0 {
		t.Errorf("an empty queue keeps %v and %v", q.groups, q.terms)
	}
}

// A group that is nearly overloaded takes only some expiries of each batch.
func TestABatchThatHasPartlySucceededIsFollowedAtOnce(t *testing.T) {
	q, now := New(), time.Second
	admitted, refused := Lease{ID: 1, TTL: 1, Stamp: 1}, Lease{ID: 2, TTL: 1, Stamp: 2}
	q.Lead(1, 3, 0)
	q.Renew(1, admitted, 0)
	q.Renew(1, refused, 0)

	b := dueAt(t, q, now, admitted, refused)
	q.End(1, admitted.ID)
	q.Done(b, 0, now)
	b = dueAt(t, q, now, refused)

	q.Done(b, 0, now)
	dueAt(t, q, now+retryBackoff, refused)
}

func TestManyExpiriesStarveNoOtherGroup(t *testing.T) {
	q := New()
	q.Lead(1, 1, 0)
	q.Lead(2, 1, 0)
	for id := range int64(3 * MaxBatch) {
		q.Renew(1, Lease{ID: id, TTL: 1, Stamp: 1}, 0)
	}
	q.Renew(2, Lease{ID: 1, TTL: 2, Stamp: 1}, 0)
	var order []wire.GroupID
	for b, due := q.Due(time.Hour); due; b, due = q.Due(time.Hour) {
		order = append(order, b.Group)
		q.Done(b, 1, time.Hour)
	}
	if want := []wire.GroupID{1, 2, 1, 1}; !slices.Equal(order, want) {
		t.Errorf("batches of groups %v, want %v", order, want)
	}
}

func TestOnlyTheLeaderExtendsAndOnlyAShortLease(t *testing.T) {
	q := New()
	q.Renew(1, Lease{ID: 7, TTL: 60, Stamp: 1}, 0)
	q.Renew(1, Lease{ID: 8, TTL: 61, Stamp: 2}, time.Hour)
	if q.Extend(1, 7, 0, 0) || q.Extend(1, 7, 2, 0) {
		t.Error("a follower has extended a lease")
	}
	q.Lead(1, 2, 0)
	if q.Extend(1, 7, 1, 0) || q.Extend(1, 8, 2, 0) || q.Extend(1, 9, 2, 0) || q.Extend(2, 7, 2, 0) {
		t.Error("extended in an earlier term, or a long lease, or an unknown one")
	}
	if !q.Extend(1, 7, 2, 5*time.Second) {
		t.Error("the leader has not extended a lease of a minute")
	}
	dueAt(t, q, 65*time.Second, Lease{ID: 7, TTL: 60, Stamp: 1})
}

func TestNoExtensionWhileAnExpiryMayArrive(t *testing.T) {
	q, l := New(), Lease{ID: 7, TTL: 1, Stamp: 1}
	q.Lead(1, 1, 0)
	q.Renew(1, l, 0)
	for _, step := range []struct {
		after   string
		do      func()
		term    wire.Term
		extends bool
	}{
		{"a proposal of unknown outcome", func() { q.Done(dueAt(t, q, time.Second, l), 0, time.Second) }, 1, false},
		{"a suspension", func() {
			q.Lead(1, 0, 0)
			q.RenewAll(1, time.Second)
			q.Lead(1, 1, time.Second)
		}, 1, false},
		{"a renewal through the log", func() {
			l.Stamp++
			q.Renew(1, l, time.Second)
		}, 1, true},
		{"the next proposal", func() { dueAt(t, q, 2*time.Second, l) }, 1, false},
		{"an election", func() { q.Lead(1, 2, time.Second) }, 2, true},
	} {
		step.do()
		if q.Extend(1, 7, step.term, time.Second) != step.extends {
			t.Errorf("after %s: want %v", step.after, step.extends)
		}
	}
}
