package integration

import (
	"sync"
	"time"

	"flotilla/internal/testutil/history"
)

// History collects the operations of concurrent clients for history.Check. It is safe for
// concurrent use.
type History struct {
	start time.Time

	mu     sync.Mutex
	ops    []history.Op
	counts [3]int // indexed by history.Outcome
}

// NewHistory returns an empty history that begins now.
func NewHistory() *History { return &History{start: time.Now()} }

// Now returns the time for an operation's Begin.
func (h *History) Now() time.Duration { return time.Since(h.start) }

// Add records an operation that has just ended.
func (h *History) Add(op history.Op) {
	op.End = h.Now()
	h.mu.Lock()
	defer h.mu.Unlock()
	h.ops = append(h.ops, op)
	h.counts[op.Outcome]++
}

// Counts returns three numbers. recorded counts the operations that succeeded or may have had an
// effect. unknownWrites counts those among them whose outcome is unknown. failed counts the
// operations that certainly had no effect.
func (h *History) Counts() (recorded, unknownWrites, failed int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.counts[history.OK] + h.counts[history.Unknown], h.counts[history.Unknown], h.counts[history.Refused]
}

// Check returns nil if the history is linearizable. Call it after the last Add.
func (h *History) Check() error { return history.Check(h.ops, 5*time.Minute).Err }
