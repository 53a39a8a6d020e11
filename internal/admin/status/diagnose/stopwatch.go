package diagnose

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"
	"time"
)

// Phase is what a request is doing or waiting for.
type Phase uint8

// The phases of a request.
const (
	// Admission is the check of the caller, and the waits for the keyspace's share of CPU, memory
	// and request slots.
	Admission Phase = iota
	// Receiving is the wait for the client's message.
	Receiving
	// Quorum is the wait for a leader, and for a majority to store a write or confirm a read.
	Quorum
	// Apply is the part of Quorum during which the local replica was applying writes. No request
	// enters this phase. Stopwatch.Timing computes it, and takes it out of Quorum.
	Apply
	// Execution is the work on a read, or the check of a password.
	Execution
	// Forwarded stands for Quorum, Apply and Execution at a node without a replica, which cannot
	// tell them apart.
	Forwarded
	// Sending is the wait for the client to take the answer.
	Sending
	// Rate is the wait for the keyspace's write rate.
	Rate

	phases
	// phases, above, is the number of phases. phaseBits is the number of bits that a Phase needs.
	phaseBits = 3
)

var phaseNames = [phases]string{"admission", "receiving", "quorum", "apply", "execution", "forwarded", "sending", "write-rate"}

// Stopwatch measures how long one request spends in each Phase, so that the report of a slow
// request can say what it has waited for.
//
// The server calls Start when the request arrives, and Enter or AwaitQuorum whenever it moves on to
// another phase. Each such call adds the time since the previous one to the phase that ends. At the
// end, Timing returns the sums.
//
// A query runs in a goroutine of its own, which can outlive a request that has timed out. So all
// methods but Start are safe for concurrent use. Enter does nothing on a Stopwatch that is nil or
// was not started.
type Stopwatch struct {
	began time.Time
	// current holds the phaseStart of the present phase.
	current atomic.Int64
	spent   [phases]atomic.Int64
	// appliedBefore is the reading of the replica's ApplyClock at the first AwaitQuorum, plus one
	// so that 0 means "not yet".
	appliedBefore atomic.Int64
}

// phaseStart packs a phase and the time of its start into one word, so that both can be swapped
// atomically. The lowest phaseBits have the phase, and the other bits the time since Start.
type phaseStart int64

func newPhaseStart(p Phase, elapsed time.Duration) phaseStart {
	return phaseStart(elapsed)<<phaseBits | phaseStart(p)
}

func (w phaseStart) phase() Phase           { return Phase(w & (1<<phaseBits - 1)) }
func (w phaseStart) elapsed() time.Duration { return time.Duration(w >> phaseBits) }

// Start begins the phase Admission.
func (s *Stopwatch) Start() { s.began = time.Now() }

// Began returns the time of Start.
func (s *Stopwatch) Began() time.Time { return s.began }

// Enter begins a phase, and returns the one that it ends.
func (s *Stopwatch) Enter(p Phase) (was Phase) {
	if s == nil || s.began.IsZero() {
		return p
	}
	return s.enterAt(p, time.Since(s.began))
}

// enterAt is Enter at the time elapsed since Start.
func (s *Stopwatch) enterAt(p Phase, elapsed time.Duration) (was Phase) {
	ended := phaseStart(s.current.Swap(int64(newPhaseStart(p, elapsed))))
	was = ended.phase()
	s.spent[was].Add(int64(elapsed - ended.elapsed()))
	return was
}

// AwaitQuorum enters the phase Quorum. The first call also notes the reading of the local replica's
// ApplyClock. Timing uses that to work out how much of the wait was the phase Apply.
func (s *Stopwatch) AwaitQuorum(replica *ApplyClock) {
	if s.began.IsZero() {
		return
	}
	elapsed := time.Since(s.began)
	s.enterAt(Quorum, elapsed)
	s.appliedBefore.CompareAndSwap(0, 1+replica.at(s.began.Add(elapsed)))
}

// Timing returns the time of each phase up to now. It ends the current phase by entering Sending.
func (s *Stopwatch) Timing(replica *ApplyClock) (t Timing) {
	elapsed := time.Since(s.began)
	s.enterAt(Sending, elapsed)
	for p := range t {
		t[p] = time.Duration(s.spent[p].Load())
	}
	// Move the time that the replica has spent applying since AwaitQuorum from Quorum to Apply, but
	// no more than Quorum has. appliedBefore is stored with 1 added, so 1 is added to the present
	// reading too.
	if before := s.appliedBefore.Load(); before != 0 {
		after := 1 + replica.at(s.began.Add(elapsed))
		applying := time.Duration(after - before)
		t[Apply] = max(0, min(t[Quorum], applying))
		t[Quorum] -= t[Apply]
	}
	return t
}

type stopwatchKey struct{}

// WithStopwatch returns a context that carries s to the local replica.
func WithStopwatch(ctx context.Context, s *Stopwatch) context.Context {
	return context.WithValue(ctx, stopwatchKey{}, s)
}

// StopwatchOf returns the Stopwatch of ctx, or nil.
func StopwatchOf(ctx context.Context) *Stopwatch {
	s, _ := ctx.Value(stopwatchKey{}).(*Stopwatch)
	return s
}

// Timing holds the time that a request has spent in each Phase.
type Timing [phases]time.Duration

// Total returns the sum of all phases.
func (t *Timing) Total() (sum time.Duration) {
	for _, d := range t {
		sum += d
	}
	return sum
}

// spans returns the phases that have taken more than 1% of the time, the longest first.
func (t *Timing) spans() (list []Span) {
	threshold := t.Total() / 100
	for p, d := range t {
		if d > threshold {
			list = append(list, Span{phaseNames[p], d.Microseconds()})
		}
	}
	slices.SortStableFunc(list, func(a, b Span) int { return cmp.Compare(b.US, a.US) })
	return list
}

// ApplyClock measures the total time that a replica has spent applying writes. Writes are applied
// in batches that know nothing of their requests, so a request reads this clock before and after
// its wait instead. Only the goroutine that applies the writes may call Start and Stop. The zero
// value is a stopped clock.
type ApplyClock struct {
	// state packs two values, so that Start and Stop are one atomic addition each. The lowest bit
	// is set while the clock runs. The other bits hold the total in nanoseconds. Start subtracts
	// the current Unix time from that total and Stop adds it, which together adds the time in
	// between. For example, a total of 5 becomes -95 by a Start at time 100, and 8 by a Stop
	// at 103.
	state atomic.Int64
}

// Start starts a clock that is stopped.
func (c *ApplyClock) Start() { c.state.Add(1 - time.Now().UnixNano()<<1) }

// Stop stops a clock that runs.
func (c *ApplyClock) Stop() { c.state.Add(time.Now().UnixNano()<<1 - 1) }

// at returns the clock's reading at now, in nanoseconds.
func (c *ApplyClock) at(now time.Time) int64 {
	state := c.state.Load()
	total, running := state>>1, state&1
	return total + running*now.UnixNano()
}
