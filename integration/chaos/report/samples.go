package report

import (
	"math"
	"sync"
	"time"
)

const (
	// binWidth is the finest step of the charts.
	binWidth = 500 * time.Millisecond
	// slotWidth is the step in which acknowledgements are kept. Only the first and the last of each
	// slot are stored. A slot is shorter than MinGap, so no gap can hide between those two.
	slotWidth = 100 * time.Millisecond
	// Waits that are closer than joinWithin are kept as one, so clients that fail fast cost
	// no memory.
	joinWithin = 50 * time.Millisecond

	// Latencies are counted in classes that grow by 9 %, from 50 µs to 105 s.
	minLatency         = 50 * time.Microsecond
	classesPerDoubling = 8
	classes            = 21 * classesPerDoubling
)

// Samples condenses the operations of a run as they come, so that its memory does not depend on
// their rate. For two hours it needs about 10 MiB, and 1 MiB more for each group.
//
// It keeps two summaries. The bins, one for each binWidth of time, have the counts and latencies
// for the charts. For each group, writes has what is needed to find its gaps. A gap is a stretch of
// at least MinGap in which writes to the group were waiting, and none was acknowledged.
//
// The zero value is empty. Add may be called from any goroutine, with operations in any order.
type Samples struct {
	mu     sync.Mutex
	bins   []bin // by the operation's end
	groups map[string]*writes
}

// bin sums up the operations that ended within one binWidth.
type bin struct {
	succeeded, failed int
	writing           bool            // a write to a group was under way
	latencies         [classes]uint32 // counts of the successes, by class of latency
}

// writes holds what is needed to find the gaps of one group.
type writes struct {
	acks  []span // for each slot the first and last acknowledgement; zero if it has none
	waits []span // the writes that failed or took longer than a slot
}

type span struct{ from, to time.Duration }

// Add counts an operation.
func (s *Samples) Add(op Op) {
	op.Start = max(op.Start, 0)
	op.End = max(op.End, op.Start, 1) // An acknowledgement at 0 would look like none.
	s.mu.Lock()
	defer s.mu.Unlock()

	last := int(op.End / binWidth)
	s.bins = grown(s.bins, last)
	b := &s.bins[last]
	if op.Failed {
		b.failed++
	} else {
		b.succeeded++
		b.latencies[class(op.End-op.Start)]++
	}
	if !op.Write || op.Group == "" {
		return
	}

	for i := int(op.Start / binWidth); i <= last; i++ {
		s.bins[i].writing = true
	}
	if s.groups == nil {
		s.groups = map[string]*writes{}
	}
	if s.groups[op.Group] == nil {
		s.groups[op.Group] = new(writes)
	}
	s.groups[op.Group].add(op)
}

// add records a write: its acknowledgement, if it succeeded, and its wait, if it failed or
// was slow.
func (w *writes) add(op Op) {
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

// class returns the index of a latency in bin.latencies.
func class(latency time.Duration) int {
	doublings := math.Log2(float64(max(latency, minLatency)) / float64(minLatency))
	return min(int(doublings*classesPerDoubling), classes-1)
}

// quantile returns the latency that the share q of the successes did not exceed, within 5 %. It
// returns 0 if there are none.
func (b *bin) quantile(q float64) time.Duration {
	left := int(math.Ceil(q * float64(b.succeeded)))
	for i, n := range b.latencies {
		left -= int(n)
		if n > 0 && left <= 0 {
			// Return the middle of class i.
			return time.Duration(float64(minLatency) * math.Exp2((float64(i)+0.5)/classesPerDoubling))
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

// writing reports whether a write to any group was under way at about that time.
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
