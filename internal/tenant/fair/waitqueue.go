package fair

import (
	"container/list"
	"context"
	"sync"
	"time"
)

// waitQueue is the queue of a Lane or a Gate.
//
// It serves its callers in order for as long as they stay. If the oldest one gives up, the wait has
// become longer than the callers' timeout. The next oldest would then leave while their work is
// under way, and so would all after them: the node would be busy and answer nobody. So the queue
// serves the newest callers first, for half of the time that the oldest had waited.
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

// bound says how much may run at a time. It is asked under waitQueue.mu.
type bound interface{ allows(weight int64) bool }

type waiter struct {
	weight   int64
	admitted chan struct{}
}

// enter waits until a request of that weight may begin. It never admits a caller who has left while
// waiting.
func (l *waitQueue) enter(ctx context.Context, b bound, weight int64) error {
	l.mu.Lock()
	if l.enterNow(b, weight) {
		l.mu.Unlock()
		return nil
	}

	w := &waiter{weight, make(chan struct{})}
	began := time.Now()
	element := l.waiting.PushBack(w)
	l.admit(b) // the bound may have widened while the requests under way hang
	l.mu.Unlock()
	select {
	case <-w.admitted:
		if ctx.Err() == nil {
			return nil
		}
	case <-ctx.Done():
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	wasNext := true
	select {
	case <-w.admitted:
		l.running -= weight
	default:
		wasNext = element == l.waiting.Front()
		l.waiting.Remove(element)
	}

	if until := time.Now().Add(time.Since(began) / 2); wasNext && until.After(l.newestUntil) {
		l.newestUntil = until
	}
	l.admit(b)
	return ctx.Err()
}

// enterNow admits a request if it fits and nobody waits. l.mu is held.
func (l *waitQueue) enterNow(b bound, weight int64) bool {
	if l.waiting.Len() > 0 || !l.fits(b, weight) {
		return false
	}
	l.running += weight
	return true
}

func (l *waitQueue) leave(b bound, weight int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.running -= weight
	l.admit(b)
}

func (l *waitQueue) fits(b bound, weight int64) bool {
	return l.running == 0 || b.allows(l.running+weight)
}

func (l *waitQueue) admit(b bound) {
	for l.waiting.Len() > 0 {
		next := l.waiting.Front()
		if !l.newestUntil.IsZero() && time.Now().Before(l.newestUntil) {
			next = l.waiting.Back()
		}
		w := next.Value.(*waiter)
		if !l.fits(b, w.weight) {
			return
		}
		l.waiting.Remove(next)
		l.running += w.weight
		close(w.admitted)
	}
	l.newestUntil = time.Time{}
}

// Gate is a semaphore for work whose callers may give up. It admits them in order, but the newest
// first while the oldest leave unserved, so that under overload the work is done for callers who
// are still there when it ends.
type Gate struct {
	waitQueue
	size int64
}

// NewGate returns a gate that admits a total weight of size. A heavier request runs alone.
func NewGate(size int64) *Gate { return &Gate{size: size} }

// Acquire waits until a request of that weight may begin. Release must follow, unless it returns
// the error of ctx.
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
