package fair

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestAnOverloadedGateWorksForCallersWhoStay(t *testing.T) {
	const work, timeout, period = 100 * time.Millisecond, 5 * time.Second, time.Minute
	for _, between := range []time.Duration{83 * time.Millisecond, 47 * time.Millisecond, 23 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			gate := NewGate(1)
			var answered atomic.Int64
			var callers sync.WaitGroup
			for range period / between {
				time.Sleep(between)
				callers.Go(func() {
					ctx, leave := context.WithTimeout(t.Context(), timeout)
					defer leave()
					if gate.Acquire(ctx, 1) != nil {
						return
					}
					defer gate.Release(1)
					time.Sleep(work)
					if ctx.Err() == nil {
						answered.Add(1)
					}
				})
			}

			callers.Wait()
			got, possible := answered.Load(), int64(period/work)
			if got < possible*9/10 || !gate.TryAcquire(1) {
				t.Errorf("with a caller every %v, %d of a possible %d got an answer, and %d still run",
					between, got, possible, gate.running)
			}
		})
	}
}

func TestACallerWithAShortTimeoutDoesNotChangeTheOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		gate := NewGate(1)
		gate.TryAcquire(1)
		var order []int
		var callers sync.WaitGroup
		for i, timeout := range []time.Duration{time.Hour, time.Second, time.Hour, time.Hour} {
			callers.Go(func() {
				ctx, leave := context.WithTimeout(t.Context(), timeout)
				defer leave()
				if gate.Acquire(ctx, 1) == nil {
					order = append(order, i)
					gate.Release(1)
				}
			})
			synctest.Wait()
		}

		time.Sleep(time.Second + time.Millisecond)
		gate.Release(1)
		callers.Wait()
		if !slices.Equal(order, []int{0, 2, 3}) {
			t.Errorf("served in the order %v", order)
		}
	})
}
