package fair

import (
	"container/list"
	"context"
	"sync"
)

// unitBytes of a request cost the processors about as much as the request itself.
const unitBytes = 16 << 10

// Weight returns the work of a request of that size, in small requests.
func Weight(bytes int) int64 { return 1 + int64(bytes/unitBytes) }

// Lane lets the requests of one keyspace and kind begin in order, as far as the window allows. The first one always may.
type Lane struct {
	share *Share

	mu      sync.Mutex
	running int64     // the weight of the requests under way
	waiting list.List // of *waiter; empty while nothing runs
}

type waiter struct {
	weight   int64
	admitted chan struct{}
}

// Enter waits until a request of that weight may begin. Leave must follow, unless it returns the error of ctx.
func (l *Lane) Enter(ctx context.Context, weight int64) error {
	l.share.Touch()
	l.mu.Lock()
	if l.waiting.Len() == 0 && l.fits(weight) {
		l.running += weight
		l.mu.Unlock()
		return nil
	}
	w := &waiter{weight, make(chan struct{})}
	place := l.waiting.PushBack(w)
	l.admit() // the window may have widened while the requests under way hang
	l.mu.Unlock()
	select {
	case <-w.admitted:
		return nil
	case <-ctx.Done():
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	select {
	case <-w.admitted:
		l.running -= weight
	default:
		l.waiting.Remove(place)
	}
	l.admit()
	return ctx.Err()
}

// Leave ends a request.
func (l *Lane) Leave(weight int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.running -= weight
	l.admit()
}

// fits asks for the window only beyond its floor, so quiet keyspaces never look at the processors.
func (l *Lane) fits(weight int64) bool {
	s, sum := l.share.scheduler, l.running+weight
	return l.running == 0 || sum <= s.floor || sum <= s.currentWindow()
}

func (l *Lane) admit() {
	for first := l.waiting.Front(); first != nil && l.fits(first.Value.(*waiter).weight); first = l.waiting.Front() {
		w := l.waiting.Remove(first).(*waiter)
		l.running += w.weight
		close(w.admitted)
	}
}
