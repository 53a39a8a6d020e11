// Package readahead keeps several requests to another node under way, so that a series of them
// does not take a round trip each.
//
// No fixed number of requests suits all paths. What fills a long path would queue for many seconds
// on a thin one, delay other traffic and run into timeouts. So the number grows only while the
// answers come about as quickly as the quickest did.
package readahead

import (
	"context"
	"fmt"
	"iter"
	"runtime/debug"
	"sync"
	"time"
)

// InOrder calls fetch for 0 to n-1, and yields the results in that order. It ends after the first
// error. At most limit results are being fetched, waiting or being yielded at a time. Leaving the
// loop cancels the remaining calls, and waits for them to return.
//
// A panic of fetch is raised again in the loop, where the caller's guard keeps it from ending the
// process.
func InOrder[T any](
	ctx context.Context,
	n, limit int,
	fetch func(ctx context.Context, i int) (T, error),
) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		var fetching sync.WaitGroup
		defer fetching.Wait()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()

		allowed := NewDepth(1, limit)
		var pending []chan result[T] // the oldest first
		lastAsked := time.Now()
		for yielded := range n {
			wanted := allowed.size
			// While the depth shrinks, nothing is asked. Behind a slow loop that could last until
			// the other node drops the data as abandoned.
			if time.Since(lastAsked) >= slowAnswer {
				wanted = max(wanted, len(pending)+1)
			}
			for len(pending) < min(wanted, n-yielded) {
				lastAsked = time.Now()
				i := yielded + len(pending)
				done := make(chan result[T], 1)
				pending = append(pending, done)
				fetching.Go(func() { done <- timed(ctx, i, fetch) })
			}

			r := <-pending[0]
			if r.panicked != "" {
				panic(r.panicked)
			}
			allowed.Adjust(r.took, 1, len(pending))
			pending = pending[1:]
			if !yield(r.value, r.err) || r.err != nil {
				return
			}
		}
	}
}

type result[T any] struct {
	value    T
	err      error
	took     time.Duration
	panicked string // the value and the stack of a panic
}

// timed makes one call of fetch.
func timed[T any](ctx context.Context, i int, fetch func(context.Context, int) (T, error)) (r result[T]) {
	defer func() {
		if cause := recover(); cause != nil {
			r.panicked = fmt.Sprintf("%v\n%s", cause, debug.Stack())
		}
	}()
	began := time.Now()
	r.value, r.err = fetch(ctx, i)
	r.took = time.Since(began)
	return r
}
