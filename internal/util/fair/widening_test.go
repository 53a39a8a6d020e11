package fair

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/util/syncutil"
)

// mostAdmitted sends ten requests from each of 200 callers through g, and returns how many were
// under way at most. Each takes the times wait and work.
func mostAdmitted(t *testing.T, g *WideningGate, wait, work time.Duration) int64 {
	var running, most atomic.Int64
	var callers sync.WaitGroup
	for range 200 {
		callers.Go(func() {
			for range 10 {
				if err := g.Acquire(t.Context()); err != nil {
					t.Error(err)
					return
				}
				syncutil.StoreMax(&most, running.Add(1))
				time.Sleep(wait + work)
				running.Add(-1)
				g.Release(wait+work, func() time.Duration { return wait })
			}
		})
	}
	callers.Wait()
	return most.Load()
}

func TestGateWidensOnlyForRequestsThatWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const far = 80 * time.Millisecond
		g := NewWideningGate(16)
		for _, c := range []struct {
			name       string
			wait, work time.Duration
			want       int64
		}{
			{"near", 100 * time.Microsecond, time.Millisecond, 16},
			{"far and cheap", far, time.Millisecond, 200},
			{"far and costly, after cheap ones", far, time.Second, 16},
		} {
			if got := mostAdmitted(t, g, c.wait, c.work); got != c.want {
				t.Errorf("%s: %d requests were under way, want %d", c.name, got, c.want)
			}
			time.Sleep(2 * activeFor)
		}
	})
}

func TestGateWidensAgainWhenThePathBecomesLonger(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := NewWideningGate(16)
		mostAdmitted(t, g, 16*time.Millisecond, 0)
		began := time.Now()
		mostAdmitted(t, g, 160*time.Millisecond, 0)
		if took := time.Since(began); took > 6*time.Second {
			t.Errorf("ten rounds of 160 ms took %v", took)
		}
	})
}
