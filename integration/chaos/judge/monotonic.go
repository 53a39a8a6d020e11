package judge

import "sync"

// Monotonic watches a number that must never fall, such as the revision of a group or the epoch of
// a node. It needs no history, so it finds a stale answer or a lost write at once. It is safe for
// concurrent use.
type Monotonic struct {
	board *Board
	judge Name
	what  string

	mu        sync.Mutex
	highest   int64
	resets    int
	suspended int
}

// NewMonotonic returns a checker that starts at zero. what names the number in violations.
func (b *Board) NewMonotonic(judge Name, what string) *Monotonic {
	return &Monotonic{board: b, judge: judge, what: what}
}

// BeginRequest records that a request is about to be sent to a node. If it succeeds, the caller
// hands the number in the answer to onResponse. That must exceed all numbers known before the
// request by at least rise, which is 1 for a write and 0 for a read.
func (f *Monotonic) BeginRequest(node int) (onResponse func(number, rise int64)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	floor, resets := f.highest, f.resets
	return func(number, rise int64) {
		f.mu.Lock()
		defer f.mu.Unlock()
		if resets != f.resets || f.suspended > 0 {
			return
		}
		f.highest = max(f.highest, number)
		f.board.Count(f.judge, 1)
		if number < floor+rise {
			kind := [...]string{"read", "write"}[rise]
			f.board.Reject(f.judge, "%s was %d, and a later %s at node %d gave %d", f.what, floor, kind, node, number)
		}
	}
}

// Suspend lets the number fall until end is called. It then starts again from zero, and answers to
// earlier requests no longer count.
func (f *Monotonic) Suspend() (end func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.suspended++
	return sync.OnceFunc(func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.highest = 0
		f.suspended--
		f.resets++
	})
}
