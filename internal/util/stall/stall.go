// Package stall ends work that has stopped making progress, however long the whole work takes. A
// deadline cannot do that: any that suits a hanging disk is too short for some large state.
package stall

import (
	"context"
	"errors"
	"sync"
	"time"
)

// ErrStalled is the cause with which a Watch ends its context.
var ErrStalled = errors.New("it makes no progress")

// pollsPerLimit is how often Poll reads its counter within a Watch's limit.
const pollsPerLimit = 8

// Watch ends a context once no progress was reported for a time. It is safe for concurrent use.
type Watch struct {
	ctx    context.Context
	cancel context.CancelCauseFunc
	limit  time.Duration
	timer  *time.Timer
}

// Begin returns a context for the work, which ends with ErrStalled after limit without progress.
// The caller must call End.
func Begin(ctx context.Context, limit time.Duration) (context.Context, *Watch) {
	ctx, cancel := context.WithCancelCause(ctx)
	timer := time.AfterFunc(limit, func() { cancel(ErrStalled) })
	return ctx, &Watch{ctx: ctx, cancel: cancel, limit: limit, timer: timer}
}

// Moved reports progress.
func (w *Watch) Moved() { w.timer.Reset(w.limit) }

// Poll takes each change of a counter for progress, for work that has no callback. The caller must
// call stop, after which the counter is not read any more.
func (w *Watch) Poll(counter func() uint64) (stop func()) {
	ctx, cancel := context.WithCancel(w.ctx)
	seen := counter()
	var polling sync.WaitGroup
	polling.Go(func() {
		for {
			select {
			case <-time.After(w.limit / pollsPerLimit):
			case <-ctx.Done():
				return
			}
			if now := counter(); now != seen {
				seen = now
				w.Moved()
			}
		}
	})
	return func() {
		cancel()
		polling.Wait()
	}
}

// End ends the context.
func (w *Watch) End() {
	w.timer.Stop()
	w.cancel(nil)
}
