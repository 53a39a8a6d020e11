package fair

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// underWay runs 100 clients whose requests take 10 ms, and returns how many were under way on
// average in the third second. wait is the part of the 10 ms that the lane knows to be waiting.
func underWay(t *testing.T, saturated, neighbour bool, wait time.Duration) (average int64) {
	synctest.Test(t, func(t *testing.T) {
		s := New(2, func() bool { return saturated })
		busy, quiet := s.Share(), s.Share()
		busy.Writes.Wait = func() time.Duration { return wait }
		ctx, stop := context.WithCancel(t.Context())
		var clients sync.WaitGroup
		var done atomic.Int64
		for range 100 {
			clients.Go(func() {
				for ctx.Err() == nil && busy.Writes.Enter(ctx, 1) == nil {
					time.Sleep(10 * time.Millisecond)
					busy.Writes.Leave(1)
					done.Add(1)
				}
			})
		}

		for i := range 30 {
			if i == 20 {
				done.Store(0)
			}
			began, lanes := time.Now(), []*Lane{&busy.Reads}
			if neighbour {
				lanes = append(lanes, &quiet.Writes)
			}
			for _, l := range lanes {
				if err := l.Enter(ctx, 1); err != nil || time.Since(began) > 0 {
					t.Errorf("a lone request has waited %v: %v", time.Since(began), err)
				}
				l.Leave(1)
			}
			time.Sleep(100*time.Millisecond + time.Microsecond)
		}

		average = done.Load() / 100
		stop()
		clients.Wait()
		if busy.Writes.running != 0 || busy.Writes.waiting.Len() != 0 {
			t.Errorf("%d still run, and %d wait", busy.Writes.running, busy.Writes.waiting.Len())
		}
	})
	return average
}

func TestOnlyContentionThrottles(t *testing.T) {
	for _, c := range []struct {
		saturated, neighbour bool
		want                 int64
	}{{false, false, 100}, {true, false, 100}, {false, true, 100}, {true, true, 2 * perProcessor}} {
		if got := underWay(t, c.saturated, c.neighbour, 0); got != c.want {
			t.Errorf("%+v: %d requests under way", c, got)
		}
	}
}

func TestWaitingIsNoWork(t *testing.T) {
	const window = 2 * perProcessor
	for wait, want := range map[time.Duration]int64{time.Millisecond: window, 2 * waitPerWindow: 3 * window} {
		if got := underWay(t, true, true, wait); got != want {
			t.Errorf("%d requests that wait %v are under way, want %d", got, wait, want)
		}
	}
}

func TestLongWorkSleepsUnderContention(t *testing.T) {
	for saturated, want := range map[bool]int64{false: 4000, true: 1000 / (1 + slotSleepFactor)} {
		synctest.Test(t, func(t *testing.T) {
			s := New(2, func() bool { return saturated })
			busy, quiet := s.Share(), s.Share()
			ctx, stop := context.WithCancel(t.Context())
			var scans sync.WaitGroup
			var slices atomic.Int64
			for range 4 {
				scans.Go(func() {
					for slot := busy.Slot(); slot.Yield(ctx) == nil; slices.Add(1) {
						time.Sleep(timeSlice)
					}
				})
			}

			for range 2 {
				quiet.Touch()
				slices.Store(0)
				time.Sleep(time.Second)
			}
			if got := slices.Load(); got < want-5 || got > want+5 {
				t.Errorf("short %t: %d slices in a second, want %d", saturated, got, want)
			}
			stop()
			scans.Wait()
		})
	}
}
