// Package latency counts durations on hot paths. An observation costs a few atomic additions and no
// allocation. Nothing runs between observations. The zero values are ready, and all methods are
// safe for concurrent use.
//
// The histograms of Prometheus would do, but then every program that embeds a node would link that
// library, with or without metrics.
package latency

import (
	"math/bits"
	"sync"
	"sync/atomic"
	"time"

	"flotilla/internal/util/syncutil"
)

// Buckets is the number of bounded buckets. Their bounds double from 125 µs to about 16 s.
const Buckets = 18

const firstBound = 125 * time.Microsecond

// Bound returns the upper bound of bucket i, which is the longest duration that is counted there.
func Bound(i int) time.Duration { return firstBound << i }

// Histogram counts durations in buckets by their length. One extra bucket counts those above the
// last bound. micros is the sum of all durations, in microseconds.
type Histogram struct {
	buckets [Buckets + 1]atomic.Uint64
	micros  atomic.Uint64
}

// Observe counts d.
func (h *Histogram) Observe(d time.Duration) {
	d = max(d, 0)
	// The bounds double, so the bucket is a binary logarithm. The last one is unbounded.
	bucket := min(bits.Len64(uint64((d-1)/firstBound)), Buckets)
	h.buckets[bucket].Add(1)
	h.micros.Add(uint64(d.Microseconds()))
}

// Counts is a copy of a Histogram.
type Counts struct {
	// UpTo[i] counts the durations up to Bound(i), and Total all of them.
	UpTo  [Buckets]uint64
	Total uint64
	// Seconds is the sum of all durations.
	Seconds float64
}

// BySeconds returns UpTo as a map from each bucket's bound, in seconds, to its count. That is the
// form that a histogram of Prometheus needs.
func (c *Counts) BySeconds() map[float64]uint64 {
	buckets := make(map[float64]uint64, Buckets)
	for i, n := range c.UpTo {
		buckets[Bound(i).Seconds()] = n
	}
	return buckets
}

// Counts returns what was observed so far.
func (h *Histogram) Counts() Counts {
	c := Counts{Seconds: float64(h.micros.Load()) / 1e6}
	for i := range Buckets {
		c.Total += h.buckets[i].Load()
		c.UpTo[i] = c.Total
	}
	c.Total += h.buckets[Buckets].Load()
	return c
}

// Window is the number of seconds that Recent remembers.
const Window = 120

// Recent counts durations by the second in which they ended. It is a ring with one slot for each
// second, and clears a slot when a new second first uses it.
type Recent struct {
	reuse sync.Mutex // held while a slot is cleared
	slots [Window + 8]struct{ second, count, sum, longest atomic.Int64 }
}

// Second sums up the durations that ended in one second.
type Second struct {
	Count        int64
	Sum, Longest time.Duration
}

// Observe counts d, which ended at now.
func (r *Recent) Observe(now time.Time, d time.Duration) {
	second := now.Unix()
	s := &r.slots[uint64(second)%uint64(len(r.slots))]
	if s.second.Load() != second {
		r.reuse.Lock()
		if s.second.Load() != second {
			s.count.Store(0)
			s.sum.Store(0)
			s.longest.Store(0)
			s.second.Store(second)
		}
		r.reuse.Unlock()
	}
	s.count.Add(1)
	s.sum.Add(int64(d))
	syncutil.StoreMax(&s.longest, int64(d))
}

// Before returns the figures for each of the last Window complete seconds, oldest first. The second
// that contains now is left out. A second without observations has zero figures.
func (r *Recent) Before(now time.Time) (seconds [Window]Second) {
	for i := range seconds {
		second := now.Unix() - Window + int64(i)
		if s := &r.slots[uint64(second)%uint64(len(r.slots))]; s.second.Load() == second {
			seconds[i] = Second{s.count.Load(), time.Duration(s.sum.Load()), time.Duration(s.longest.Load())}
		}
	}
	return seconds
}
