package stall

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestWorkEndsOnlyAfterItHasStoppedMoving(t *testing.T) {
	const limit = 8 * time.Second
	for _, how := range []string{"reported", "polled"} {
		synctest.Test(t, func(t *testing.T) {
			ctx, watch := Begin(t.Context(), limit)
			defer watch.End()
			move := watch.Moved
			if how == "polled" {
				var counter atomic.Uint64
				defer watch.Poll(counter.Load)()
				move = func() { counter.Add(1) }
			}

			for range 100 {
				time.Sleep(limit / 2)
				move()
			}
			stopped := time.Now()
			<-ctx.Done()
			if after := time.Since(stopped); after < limit || after > limit+limit/pollsPerLimit {
				t.Errorf("%s: the work has ended %v after its last progress", how, after)
			}
			if cause := context.Cause(ctx); cause != ErrStalled {
				t.Errorf("%s: the cause is %v", how, cause)
			}
		})
	}
}
