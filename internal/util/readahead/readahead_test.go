package readahead

import (
	"context"
	"io"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/util/syncutil"
)

const roundTrip = 200 * time.Millisecond

func TestResultsComeInOrderAndWithinTheLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n, limit = 100, 8
		var held atomic.Int32
		fetch := func(_ context.Context, i int) (int, error) {
			if held.Add(1) > limit {
				t.Errorf("request %d is beyond the limit", i)
			}
			time.Sleep(roundTrip - time.Duration(i)) // later requests overtake earlier ones
			return i, nil
		}

		began := time.Now()
		next := 0
		for got, err := range InOrder(t.Context(), n, limit, fetch) {
			if got != next || err != nil {
				t.Fatalf("got %d, want %d: %v", got, next, err)
			}
			next++
			held.Add(-1)
		}
		if took := time.Since(began); next != n || took > 15*roundTrip {
			t.Errorf("%d results in %v", next, took)
		}
	})
}

func TestAnErrorEndsTheOtherRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const failing = 10
		var running atomic.Int32
		fetch := func(ctx context.Context, i int) (int, error) {
			running.Add(1)
			defer running.Add(-1)
			time.Sleep(roundTrip)
			switch {
			case i == failing:
				return i, io.EOF
			case i > failing:
				return i, syncutil.Sleep(ctx, time.Hour)
			}
			return i, nil
		}

		began := time.Now()
		var last error
		for _, err := range InOrder(t.Context(), 100, 8, fetch) {
			last = err
		}
		if took := time.Since(began); last != io.EOF || running.Load() > 0 || took > 5*roundTrip {
			t.Errorf("after %v, %d requests run: %v", took, running.Load(), last)
		}
	})
}

func TestAPanicReachesTheCaller(t *testing.T) {
	defer func() {
		if recover() == nil {
			t.Error("the panic was lost")
		}
	}()
	fetch := func(context.Context, int) (int, error) { panic("bug") }
	for range InOrder(t.Context(), 1, 1, fetch) {
		t.Error("got a result")
	}
}

func TestSlowLoopKeepsAsking(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const step = 4 * time.Second
		var asked [60]time.Time
		fetch := func(_ context.Context, i int) (int, error) {
			asked[i] = time.Now()
			// The answers become slow halfway, which makes the depth shrink.
			time.Sleep(time.Millisecond + time.Duration(i/30)*time.Second)
			return i, nil
		}
		for range InOrder(t.Context(), len(asked), 16, fetch) {
			time.Sleep(step)
		}
		for i := 1; i < len(asked); i++ {
			if gap := asked[i].Sub(asked[i-1]); gap > 2*step {
				t.Errorf("request %d came %v after the one before", i, gap)
			}
		}
	})
}
