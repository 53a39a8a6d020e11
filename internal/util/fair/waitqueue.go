package fair

import (
	"container/list"
	"context"
	"sync"
	"time"
)

// waitQueue is the queue of a Lane or a Gate, which both limit how much work runs at a time. Each
// request has a weight, and the queue admits requests while their total weight is within a bound.
//
// It normally serves its callers in order. If the oldest caller gives up, the wait has become
// longer than the callers' timeout. The next oldest would then give up while its work is under way,
// and so would all after it: the node would be busy and answer nobody. So the queue then serves the
// newest callers first, for half of the time that the oldest had waited. For example, if the oldest
// gives up after 4 seconds, the newest go first for the next 2 seconds.
//
// This needs no deadlines, which clients over HTTP do not send, and no estimate of how long the
// work takes.
type waitQueue struct {
	mu      sync.Mutex
	running int64     // the weight of the requests under way
	waiting list.List // of *waiter, oldest first; empty while nothing runs
	// newestUntil is the time until which the newest caller goes first.
	newestUntil time.Time
}

// bound decides whether requests of a total weight may run at the same time. Its answer may change
// over time. It is called with waitQueue.mu held.
type bound interface{ allows(weight int64) bool }

type waiter struct {
	weight   int64
	admitted chan struct{}
}

// enter waits until a request of that weight may begin. If ctx ends during the wait, it returns the
// error of ctx and holds no weight, even if the request was admitted at the same moment.
func (q *waitQueue) enter(ctx context.Context, b bound, weight int64) error {
	q.mu.Lock()
	if q.enterNow(b, weight) {
		q.mu.Unlock()
		return nil
	}

	w := &waiter{weight, make(chan struct{})}
	began := time.Now()
	element := q.waiting.PushBack(w)
	// The bound may have risen since the other waiters were refused. leave would notice that, but
	// it is not called if the running requests hang. So try to admit the waiters here too.
	q.admit(b)
	q.mu.Unlock()
	select {
	case <-w.admitted:
		if ctx.Err() == nil {
			return nil
		}
	case <-ctx.Done():
	}
	q.giveUp(b, element, began)
	return ctx.Err()
}

// giveUp withdraws a caller that has waited since began, in the given element of q.waiting. If the
// caller was next in line, the queue serves the newest callers for a while.
func (q *waitQueue) giveUp(b bound, element *list.Element, began time.Time) {
	w := element.Value.(*waiter)
	q.mu.Lock()
	defer q.mu.Unlock()
	// The caller may have been admitted at the same moment. Then it gives its weight back.
	wasNext := true
	select {
	case <-w.admitted:
		q.running -= w.weight
	default:
		wasNext = element == q.waiting.Front()
		q.waiting.Remove(element)
	}

	if until := time.Now().Add(time.Since(began) / 2); wasNext && until.After(q.newestUntil) {
		q.newestUntil = until
	}
	q.admit(b)
}

// enterNow admits a request if it fits and nobody waits. The caller holds mu.
func (q *waitQueue) enterNow(b bound, weight int64) bool {
	if q.waiting.Len() > 0 || !q.fits(b, weight) {
		return false
	}
	q.running += weight
	return true
}

func (q *waitQueue) leave(b bound, weight int64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.running -= weight
	q.admit(b)
}

// fits reports whether a request of that weight may begin now. A request that is heavier than the
// bound may run when nothing else does.
func (q *waitQueue) fits(b bound, weight int64) bool {
	return q.running == 0 || b.allows(q.running+weight)
}

// admit lets waiting requests begin until the next one does not fit. The caller holds mu.
func (q *waitQueue) admit(b bound) {
	for q.waiting.Len() > 0 {
		next := q.waiting.Front()
		if !q.newestUntil.IsZero() && time.Now().Before(q.newestUntil) {
			next = q.waiting.Back()
		}
		w := next.Value.(*waiter)
		if !q.fits(b, w.weight) {
			return
		}
		q.waiting.Remove(next)
		q.running += w.weight
		close(w.admitted)
	}
	q.newestUntil = time.Time{}
}

// Gate is a weighted semaphore for work whose callers may give up. It normally admits them in
// order. While the oldest callers are giving up, it admits the newest first. So under overload, the
// work is done for callers who are still waiting when it ends.
type Gate struct {
	waitQueue
	size int64
}

// NewGate returns a gate that admits a total weight of size. A heavier request runs alone.
func NewGate(size int64) *Gate { return &Gate{size: size} }

// Acquire waits until a request of that weight may begin, or returns the error of ctx. After a
// successful Acquire, the caller must call Release with the same weight.
func (g *Gate) Acquire(ctx context.Context, weight int64) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	return g.enter(ctx, g, weight)
}

// TryAcquire is Acquire without the wait. It reports whether the request may begin.
func (g *Gate) TryAcquire(weight int64) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.enterNow(g, weight)
}

// Release ends a request.
func (g *Gate) Release(weight int64) { g.leave(g, weight) }

func (g *Gate) allows(weight int64) bool { return weight <= g.size }
