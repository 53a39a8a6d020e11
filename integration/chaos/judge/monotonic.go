package judge

import "sync"

// Monotonic watches a number that must never fall, such as the revision of a group or the epoch of
// a node. It needs no history, so it finds a stale answer or a lost write immediately. It is safe
// for concurrent use.
type Monotonic struct {
	board *Board
	judge Name
	what  string

	mu      sync.Mutex
	highest int64
	// resets counts the suspensions that have ended. An answer is ignored if one has ended since
	// its request.
	resets int
	// suspended counts the suspensions in force.
	suspended int
}

// NewMonotonic returns a checker that starts at zero. what names the number in violations.
func (b *Board) NewMonotonic(judge Name, what string) *Monotonic {
	return &Monotonic{board: b, judge: judge, what: what}
}

// BeginRequest records that a request is about to be sent to a node. If the request succeeds, the
// caller passes the number in the answer to onResponse. That number must exceed all numbers known
// before the request by at least rise, which is 1 for a write and 0 for a read.
func (m *Monotonic) BeginRequest(node int) (onResponse func(number, rise int64)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	floor, resets := m.highest, m.resets
	return func(number, rise int64) {
		m.mu.Lock()
		defer m.mu.Unlock()
		if resets != m.resets || m.suspended > 0 {
			return
		}
		m.highest = max(m.highest, number)
		m.board.Count(m.judge, 1)
		if number < floor+rise {
			kind := [...]string{"read", "write"}[rise]
			m.board.Reject(m.judge, "%s was %d, and a later %s at node %d gave %d", m.what, floor, kind, node, number)
		}
	}
}

// Suspend lets the number fall until end is called. The check then starts again from zero, and
// ignores answers to earlier requests.
func (m *Monotonic) Suspend() (end func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.suspended++
	return sync.OnceFunc(func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.highest = 0
		m.suspended--
		m.resets++
	})
}
