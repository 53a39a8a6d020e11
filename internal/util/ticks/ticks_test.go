package ticks

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

const ms = time.Millisecond

func TestSleepsEndAlignedAndAreNeverLonger(t *testing.T) {
	for period, want := range map[time.Duration][]time.Duration{
		time.Second: {1100 * ms, 2100 * ms},
		Interval:    {200 * ms, 300 * ms},
		250 * ms:    {255 * ms, 500 * ms},
		20 * ms:     {140 * ms, 160 * ms},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			time.Sleep(130 * ms)
			for _, end := range want {
				if err := Sleep(t.Context(), period); err != nil || time.Since(began) != end {
					t.Errorf("a sleep of %v ends at %v, not %v: %v", period, time.Since(began), end, err)
				}
				time.Sleep(3 * ms)
			}
		})
	}
}

// ticks returns the milliseconds from began to each of the next n ticks.
func ticks(t *testing.T, ticker *Ticker, began time.Time, n int) (at []int64) {
	for len(at) < n && ticker.Wait(t.Context()) == nil {
		at = append(at, time.Since(began).Milliseconds())
	}
	return at
}

func TestTickerKeepsOneTickForASlowReceiver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		time.Sleep(30 * ms)
		ticker := NewTicker(Interval)
		time.Sleep(420 * ms)
		if got, want := ticks(t, ticker, began, 3), []int64{450, 500, 600}; !slices.Equal(got, want) {
			t.Errorf("ticks at %v, want %v", got, want)
		}
	})
}

func TestJitterNeitherAddsNorDelaysATick(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began, ticker := time.Now(), NewTicker(Interval)
		time.Sleep(80 * ms)
		ticker.Jitter(2, 0.25)
		ticker.Jitter(3, 0.9)
		got := ticks(t, ticker, began, 8)
		want := []int64{95, 175, 275, 381, 487, 593, 700, 800}
		if !slices.Equal(got, want) {
			t.Errorf("ticks at %v, want %v", got, want)
		}
	})
}

// Some loops act on what they find twice in a row, which means nothing if the second poll follows
// at once.
func TestSleepJustBeforeAnAlignedInstantStillSleeps(t *testing.T) {
	for _, period := range []time.Duration{Interval, 750 * ms} {
		synctest.Test(t, func(t *testing.T) {
			time.Sleep(period - ms)
			began := time.Now()
			_ = Sleep(t.Context(), period)
			if time.Since(began) < period/2 {
				t.Errorf("a sleep of %v took %v", period, time.Since(began))
			}
			_ = Sleep(t.Context(), period)
			if time.Since(began) != period+ms {
				t.Errorf("the second sleep of %v ends after %v, not aligned", period, time.Since(began))
			}
		})
	}
}
