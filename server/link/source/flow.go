package source

import (
	"context"
	"net"
	"sync"
	"time"
)

// flow judges a connection by the bytes that arrive on it. All requests and streams to a member
// share one TCP connection. On a slow path, an answer may be late only because it is large, or
// because it is queued behind others. A fixed time limit would then start the same transfer again
// and again.
//
// A connection "moves" each time that another minProgress bytes have arrived. Pings and the answers
// to an idle link's probes are too few for that to hold up a time limit.
type flow struct {
	mu    sync.Mutex
	state flowState
	// sinceMove counts the bytes since the connection last moved.
	sinceMove int
	// waitingSince is when the first request after the last answer was sent, or zero.
	waitingSince time.Time
	// onMove, if set, is called at each move.
	onMove func()
}

// flowState is what has arrived on a connection so far.
type flowState struct {
	received int64
	// partial estimates how many of those bytes belong to messages that are not complete yet. gRPC
	// shows only whole messages, so it is what these leave unexplained. It errs on the low side.
	partial int64
	movedAt time.Time
	// caughtUp is when the newest request that has been answered was sent. TCP keeps the order, so
	// all that the member had sent by then has arrived.
	caughtUp time.Time
}

func (f *flow) read() flowState {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.state
}

func (f *flow) setOnMove(onMove func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.onMove = onMove
}

// recordBytes records that n bytes have arrived.
func (f *flow) recordBytes(n int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.state.received += int64(n)
	f.state.partial += int64(n)
	f.sinceMove += n
	if f.sinceMove < minProgress {
		return
	}
	f.sinceMove = 0
	f.state.movedAt = time.Now()
	if f.onMove != nil {
		f.onMove()
	}
}

// recordMessage records that a message of this size is complete.
func (f *flow) recordMessage(size int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.state.partial = max(f.state.partial-int64(size+size/framingShare+framingBytes), 0)
}

// recordRequest records that a request is sent now, and returns that time.
func (f *flow) recordRequest() time.Time {
	f.mu.Lock()
	defer f.mu.Unlock()
	now := time.Now()
	if f.waitingSince.IsZero() {
		f.waitingSince = now
	}
	return now
}

// recordAnswer records that the request which was sent at sentAt has been answered.
func (f *flow) recordAnswer(sentAt time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.waitingSince = time.Time{}
	if sentAt.After(f.state.caughtUp) {
		f.state.caughtUp = sentAt
	}
}

// stalled reports whether for stallAfter the connection has neither answered a request nor moved.
func (f *flow) stalled() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	unanswered := !f.waitingSince.IsZero() && time.Since(f.waitingSince) >= stallAfter
	return unanswered && time.Since(f.state.movedAt) >= stallAfter
}

// isPatient reports whether a time limit stands still while the connection moves. That of a
// transfer always does. That of a small request does not if another member is left to try, whose
// connection is the faster way. Nor does it if the caller has a deadline, as in a switch, because
// the caller has then planned for how long each member may take.
func isPatient(ctx context.Context, timeout time.Duration) bool {
	_, hasDeadline := ctx.Deadline()
	return timeout > lastTimeout || (timeout > failoverTimeout && !hasDeadline)
}

// withLimit is like context.WithTimeout for a wait on this connection. See isPatient.
func (f *flow) withLimit(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	if !isPatient(ctx, timeout) {
		return context.WithTimeout(ctx, timeout)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	stop := f.whenOverdue(timeout, func() { cancel(context.DeadlineExceeded) })
	return ctx, func() {
		stop()
		cancel(nil)
	}
}

// whenOverdue calls expire after timeout, or later if the path explains why an answer is late,
// unless the caller calls stop first.
func (f *flow) whenOverdue(timeout time.Duration, expire func()) (stop func()) {
	w := &wait{flow: f, timeout: timeout, due: time.Now().Add(timeout), first: f.read(), expire: expire}
	w.last = w.first
	w.mu.Lock()
	defer w.mu.Unlock()
	w.timer = time.AfterFunc(timeout, w.check)
	return w.stop
}

// wait is the time limit of one answer.
type wait struct {
	flow    *flow
	timeout time.Duration
	// due is when the member should have sent the answer.
	due    time.Time
	expire func()

	mu sync.Mutex
	// first and last are the states of the flow when the wait began, and at the last check.
	first, last flowState
	timer       *time.Timer // nil once stopped
}

func (w *wait) stop() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.timer.Stop()
	w.timer = nil
}

func (w *wait) check() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.timer == nil {
		return
	}
	now := w.flow.read()
	if more := w.extension(now); more > 0 {
		w.last = now
		w.timer.Reset(more)
	} else {
		w.expire()
	}
}

// extension returns how much longer the answer may take. Other traffic excuses it only for as long
// as it can be queued behind that traffic, so a busy connection does not keep a hung request alive.
func (w *wait) extension(now flowState) time.Duration {
	switch {
	case now.partial-w.last.partial >= minProgress:
		// A large message is arriving. It may be the answer itself, which small ones can overtake.
		return w.timeout
	case now.caughtUp.After(w.due):
		// An answer that was sent in time would have arrived.
		return 0
	case now.received-w.first.received > connWindow:
		// Flow control lets no more than this be queued before the answer.
		return 0
	}
	return time.Until(now.movedAt.Add(w.timeout))
}

// countedConn records the bytes of a TCP connection in a flow. It lies below TLS, which hands on
// nothing until a record of up to 16 KiB is complete.
type countedConn struct {
	net.Conn
	flow *flow
}

func (c countedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.flow.recordBytes(n)
	return n, err
}
