package testenv

import (
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// With synctest.Test in place of Bubble, the race detector crashes here.
func TestTimersOfABubbleMayFireTogether(t *testing.T) {
	const goroutines, timers = 8, 20_000
	Bubble(t, func(t *testing.T) {
		var firing sync.WaitGroup
		var fired atomic.Int64
		for range goroutines {
			firing.Go(func() {
				for range timers {
					<-time.After(0)
				}
				fired.Add(timers)
			})
		}
		firing.Wait()
		if fired.Load() != goroutines*timers {
			t.Errorf("%d timers have fired", fired.Load())
		}
	})
}
