package report

import (
	"math"
	"sync"
	"time"
)

// These constants set the resolution at which Samples stores the operations of a chaos run. A gap
// is a stretch of at least MinGap in which a group acknowledged no write although some were
// waiting.
const (
	// binWidth is the length of time that one bin sums up, and so the finest resolution of
	// the charts.
	binWidth = 500 * time.Millisecond
	// slotWidth is the length of a slot. Of the acknowledgements in one slot, only the times of the
	// first and the last are stored. A slot is shorter than MinGap, so no gap can hide between
	// those two.
	slotWidth = 100 * time.Millisecond
	// A wait is the time from the start to the end of a failed or slow write. Waits that are less
	// than joinWithin apart are stored as one, so that many writes which fail fast use no
	// extra memory.
	joinWithin = 50 * time.Millisecond

	// Latencies are counted in a histogram. Each bucket is 9 %
	// wider than the one before, so eight buckets double the latency. 21 doublings lead from 50 µs
	// to 105 s.
	minLatency         = 50 * time.Microsecond
	bucketsPerDoubling = 8
	latencyBuckets     = 21 * bucketsPerDoubling
)

// Samples summarizes the operations of a run as they are added, so that its memory does not depend
// on their rate. For two hours it needs about 10 MiB, and 1 MiB more for each group.
//
// It keeps two summaries. The bins, one for each binWidth of time, have the counts and latencies
// for the charts. For each group, a groupWrites has what is needed to find its gaps. All
// times count from the start of the run.
//
// The zero value is empty. Add may be called from any goroutine, with operations in any order.
type Samples struct {
	mu     sync.Mutex
	bins   []bin // an operation counts in the bin in which it ended
	groups map[string]*groupWrites
}

// bin sums up the operations that ended within one binWidth.
type bin struct {
	succeeded, failed int
	writing           bool                   // some write to a group was under way during the bin
	latencies         [latencyBuckets]uint32 // counts of the successes, by latencyBucket
}

// groupWrites holds what is needed to find the gaps of one group.
type groupWrites struct {
	acks  []span // by slot, the times of its first and last acknowledgement; zero if it has none
	waits []span // the waits of the writes that failed or took longer than a slot
}

type span struct{ from, to time.Duration }

// Add counts an operation.
func (s *Samples) Add(op Op) {
	op.Start = max(op.Start, 0)
	op.End = max(op.End, op.Start, 1) // At least 1 ns, because the time 0 in acks means none.
	s.mu.Lock()
	defer s.mu.Unlock()

	last := int(op.End / binWidth)
	s.bins = grown(s.bins, last)
	b := &s.bins[last]
	if op.Failed {
		b.failed++
	} else {
		b.succeeded++
		b.latencies[latencyBucket(op.End-op.Start)]++
	}
	if !op.Write || op.Group == "" {
		return
	}

	for i := int(op.Start / binWidth); i <= last; i++ {
		s.bins[i].writing = true
	}
	if s.groups == nil {
		s.groups = map[string]*groupWrites{}
	}
	if s.groups[op.Group] == nil {
		s.groups[op.Group] = new(groupWrites)
	}
	s.groups[op.Group].add(op)
}

// add records a write: its acknowledgement, if it succeeded, and its wait, if it failed or
// was slow.
func (w *groupWrites) add(op Op) {
	if !op.Failed {
		i := int(op.End / slotWidth)
		w.acks = grown(w.acks, i)
		if w.acks[i] == (span{}) {
			w.acks[i].from = op.End
		}
		w.acks[i] = span{min(w.acks[i].from, op.End), max(w.acks[i].to, op.End)}
		if op.End-op.Start <= slotWidth {
			return
		}
	}

	// Merge the wait into the previous one if they overlap or nearly touch.
	if n := len(w.waits); n > 0 {
		if last := &w.waits[n-1]; op.Start <= last.to+joinWithin && last.from <= op.End+joinWithin {
			*last = span{min(last.from, op.Start), max(last.to, op.End)}
			return
		}
	}
	w.waits = append(w.waits, span{op.Start, op.End})
}

// grown returns s, extended with zero values if needed so that i is a valid index.
func grown[T any](s []T, i int) []T {
	if i < len(s) {
		return s
	}
	return append(s, make([]T, i+1-len(s))...)
}

// latencyBucket returns the index of a latency in bin.latencies.
func latencyBucket(latency time.Duration) int {
	doublings := math.Log2(float64(max(latency, minLatency)) / float64(minLatency))
	return min(int(doublings*bucketsPerDoubling), latencyBuckets-1)
}

// quantile returns the q-quantile of the latencies of the successful operations, with an error of
// up to 5 %. For example, q = 0.5 gives the median. It returns 0 if no operation has succeeded.
func (b *bin) quantile(q float64) time.Duration {
	left := int(math.Ceil(q * float64(b.succeeded)))
	for i, n := range b.latencies {
		left -= int(n)
		if n > 0 && left <= 0 {
			// Return the middle of bucket i.
			return time.Duration(float64(minLatency) * math.Exp2((float64(i)+0.5)/bucketsPerDoubling))
		}
	}
	return 0
}

// sum adds up the bins that start in a stretch of time.
func (s *Samples) sum(during span) (sum bin) {
	if s == nil {
		return sum
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	// Round up, to skip a bin that starts before the stretch.
	first := int((during.from + binWidth - 1) / binWidth)
	for i := first; i < len(s.bins) && time.Duration(i)*binWidth < during.to; i++ {
		b := &s.bins[i]
		sum.succeeded += b.succeeded
		sum.failed += b.failed
		for c, count := range b.latencies {
			sum.latencies[c] += count
		}
	}
	return sum
}

// end returns a time by which all operations had ended.
func (s *Samples) end() time.Duration {
	if s == nil {
		return 0
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return time.Duration(len(s.bins)) * binWidth
}

// writing reports whether a write to any group was under way in a bin that overlaps during.
func (s *Samples) writing(during span) bool {
	if s == nil {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := max(int(during.from/binWidth), 0); i <= int(during.to/binWidth) && i < len(s.bins); i++ {
		if s.bins[i].writing {
			return true
		}
	}
	return false
}
