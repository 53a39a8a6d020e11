package keyspaces

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestMetersAverageTenSeconds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ms := newWriteRates()
		after := func(d time.Duration, want float64) {
			t.Helper()
			time.Sleep(d)
			if ms.rate(1) != want {
				t.Errorf("at %v: %v a second, want %v", time.Since(ms.createdAt), ms.rate(1), want)
			}
		}
		ms.begin(1, 1000)
		for i := int64(1); i <= 30; i++ {
			ms.advance(1, 1000+30*i)
			after(time.Second, float64(3*min(i, 10)))
		}

		after(5*time.Second, 15)
		after(time.Hour, 0)
		ms.begin(1, 1e9)
		ms.advance(1, 1e9+1)
		after(0, 0)
		after(time.Second, 0.1)
		ms.end(1)
		after(0, 0)
	})
}
