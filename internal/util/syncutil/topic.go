package syncutil

import (
	"context"
	"iter"
	"sync"
)

// Topic broadcasts values to listeners. The zero value is ready; methods are safe for
// concurrent use.
//
// It never blocks the sender. Each listener has a bounded queue. A slow listener loses the oldest
// values and learns how many it lost.
//
//	var events syncutil.Topic[Event]
//	for e, missed := range events.Listen(ctx, 64) { ... }
//	events.Publish(Event{})
type Topic[T any] struct {
	mu        sync.Mutex
	listeners map[*listener[T]]struct{}
	closed    bool
}

// listener is one queue. The topic's mutex guards all fields except wake.
type listener[T any] struct {
	queue  []T
	limit  int
	missed int
	wake   chan struct{} // capacity 1
}

// Publish queues v for every listener. It never blocks.
func (t *Topic[T]) Publish(v T) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for l := range t.listeners {
		if len(l.queue) == l.limit {
			l.queue = append(l.queue[:0], l.queue[1:]...)
			l.missed++
		}
		l.queue = append(l.queue, v)
		Notify(l.wake)
	}
}

// Close ends each listener's sequence after its queued values. Do not call Publish afterwards.
func (t *Topic[T]) Close() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.closed = true
	for l := range t.listeners {
		Notify(l.wake)
	}
}

// Listen yields the values published from this call on, until ctx ends or the topic is closed. At
// most queue values wait, but at least 1. Each value comes with the number of values lost just
// before it. Range over the sequence only once.
func (t *Topic[T]) Listen(ctx context.Context, queue int) iter.Seq2[T, int] {
	l := &listener[T]{limit: max(queue, 1), wake: make(chan struct{}, 1)}
	t.mu.Lock()
	if t.listeners == nil {
		t.listeners = map[*listener[T]]struct{}{}
	}

	t.listeners[l] = struct{}{}
	t.mu.Unlock()
	leave := func() {
		t.mu.Lock()
		delete(t.listeners, l)
		t.mu.Unlock()
	}
	stop := context.AfterFunc(ctx, leave) // even if nobody ranges over the sequence
	return func(yield func(T, int) bool) {
		defer leave()
		defer stop()
		for {
			batch, missed, last := t.take(l)
			for _, v := range batch {
				if ctx.Err() != nil || !yield(v, missed) {
					return
				}
				missed = 0
			}
			if last {
				return
			}
			select {
			case <-l.wake:
			case <-ctx.Done():
				return
			}
		}
	}
}

// take empties l's queue. last is true if the topic is closed.
func (t *Topic[T]) take(l *listener[T]) (batch []T, missed int, last bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	batch, missed = l.queue, l.missed
	l.queue, l.missed = nil, 0
	return batch, missed, t.closed
}
