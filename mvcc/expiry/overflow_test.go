package expiry

import (
	"maps"
	"math"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"
	"time"

	"flotilla/raft/wire"
)

func liveHeap() int64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

func TestLeasesTakeNoMoreMemoryThanIsCounted(t *testing.T) {
	const limit, groups, each, noise = 4 << 20, 8, 15_000, 64 << 10
	q, before := NewWithin(limit), liveHeap()
	check := func(when string) {
		var counted int64
		heap := liveHeap() - before
		for g := range wire.GroupID(groups) {
			bytes, _, _ := q.Usage(g)
			counted += bytes
		}
		if heap > counted+noise || counted > limit {
			t.Errorf("%s: %d bytes are live and %d counted, within a limit of %d", when, heap, counted, limit)
		}
	}
	for i := range int64(groups * each) {
		q.Renew(wire.GroupID(i/each), Lease{ID: i, TTL: 3600, Stamp: uint64(i + 1)}, time.Duration(i))
	}

	check("after the grants")
	q.Renew(groups, Lease{ID: 1, TTL: 3600, Stamp: 1}, each*groups)
	if q.TTL(groups, 1) == 0 {
		t.Error("the first lease of another group did not fit")
	}

	for i := range int64(groups * each) {
		if i%each != 0 {
			q.End(wire.GroupID(i/each), i)
		}
	}
	check("after nearly all have ended")
}

// model is one group with the earliest allowed deadline of each lease.
type model struct {
	*testing.T
	*rand.Rand
	q            *Queue
	now, elected time.Duration
	term         wire.Term
	stamp        uint64
	leases       map[int64]Lease
	deadlines    map[int64]time.Duration
}

func (m *model) act() {
	switch n := m.IntN(1000); {
	case n == 0: // a restored snapshot
		m.q.Forget(1)
		for _, l := range m.page(math.MinInt64, math.MaxInt) {
			m.q.Adopt(1, l, m.now)
			m.deadlines[l.ID] = fullTime(l, m.now)
		}
	case n == 1:
		m.q.RenewAll(1, m.now)
		for id, l := range m.leases {
			m.deadlines[id] = fullTime(l, m.now)
		}
	case n < 6:
		m.term, m.elected = m.term+1, m.now
		m.q.Lead(1, m.term, m.now)
		for id, l := range m.leases {
			m.deadlines[id] = max(m.deadlines[id], m.now+Grace)
			if InMemory(l.TTL) {
				m.deadlines[id] = fullTime(l, m.now)
			}
		}
	default:
		// the ids wrap around, so that both ends occur
		m.keepAlive(math.MaxInt64 - 40 + m.Int64N(80))
	}
}

func (m *model) keepAlive(id int64) {
	l, found := m.leases[id]
	if !found {
		l = Lease{ID: id, TTL: 1 + m.Int64N(120)}
	}
	m.deadlines[id] = fullTime(l, m.now)
	if !m.q.Extend(1, id, m.term, m.now) {
		m.stamp++
		l.Stamp = m.stamp
		m.leases[id] = l
		m.q.Renew(1, l, m.now)
	}
}

func (m *model) page(from int64, limit int) (page []Lease) {
	for _, id := range slices.Sorted(maps.Keys(m.leases)) {
		if id >= from && len(page) < limit {
			page = append(page, m.leases[id])
		}
	}
	return page
}

func (m *model) expire(b Batch) {
	for from, wants := b.Wants(); wants; from, wants = b.Wants() {
		m.q.Search(&b, m.page(from, 20), m.now)
	}
	if m.IntN(20) == 0 {
		m.q.Done(b, 0, m.now)
		return
	}

	for _, l := range b.Leases {
		if m.IntN(10) == 0 {
			m.keepAlive(l.ID) // it overtakes the expiry
		}
		if m.leases[l.ID] != l {
			continue
		} else if early := m.deadlines[l.ID] - m.now; early > 0 {
			m.Fatalf("%v expires %v early", l, early)
		}
		delete(m.leases, l.ID)
		m.q.End(1, l.ID)
	}
	m.q.Done(b, b.Term, m.now)
}

func TestOverflowLeasesExpireButNeverEarly(t *testing.T) {
	for _, capacity := range []int64{0, 10, 50, 100} {
		m := &model{
			T:    t,
			Rand: rand.New(rand.NewPCG(1, uint64(capacity))),
			q:    NewWithin(capacity * leaseBytes),
			term: 1,
		}
		m.leases, m.deadlines = map[int64]Lease{}, map[int64]time.Duration{}
		for m.q.Lead(1, 1, 0); m.now < 70*time.Minute; m.now += time.Second {
			if m.now < time.Hour {
				m.act()
			}
			for b, due := m.q.Due(m.now); due; b, due = m.q.Due(m.now) {
				m.expire(b)
			}
			for id, l := range m.leases {
				late := m.now - max(m.deadlines[id], m.elected+Grace)
				if late > 4*time.Second+time.Duration(l.TTL)*time.Second/10 {
					t.Fatalf("capacity %d: %v is %v late", capacity, l, late)
				}
			}
		}

		if len(m.leases) > 0 || len(m.q.groups) > 0 || m.q.tracked != 0 {
			t.Errorf("capacity %d: %d leases are left, and the queue counts %d in %d groups",
				capacity, len(m.leases), m.q.tracked, len(m.q.groups))
		}
	}
}

func TestAnOverflowLeaseGetsTheSameGrace(t *testing.T) {
	with, without, l := New(), NewWithin(0), Lease{ID: 1, TTL: 100, Stamp: 1}
	with.Renew(1, l, 0)
	without.Renew(1, l, 0)
	for term := range wire.Term(64) {
		now := time.Duration(term) * 10 * time.Second
		with.Lead(1, term, now)
		without.Lead(1, term, now)
		want, _ := with.Remaining(1, l.ID, now)
		if got, _ := without.Estimate(1, l, now); got != want {
			t.Fatalf("in term %d it has %v left, want %v", term, got, want)
		}
	}
}

func TestCheckpointsStayFewAndClose(t *testing.T) {
	const grants, step = 30_000, 3 * time.Second
	q := NewWithin(0)
	for i := range int64(grants) {
		q.Renew(1, Lease{ID: i, TTL: 1e6, Stamp: uint64(i)}, time.Duration(i)*step)
	}
	for i := range int64(grants) {
		left, _ := q.Estimate(1, Lease{ID: i, TTL: 1e6, Stamp: uint64(i)}, grants*step)
		age := time.Duration(grants-i) * step
		if late := left - (1e6*time.Second - age); late < 0 || late > age/10 {
			t.Fatalf("a lease of age %v is %v late", age, late)
		}
	}
	if bytes, _, _ := q.Usage(1); bytes > 8<<10 {
		t.Errorf("the marks take %d bytes", bytes)
	}
}
