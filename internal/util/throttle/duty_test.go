package throttle

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestDuty(t *testing.T) {
	const ms = time.Millisecond
	for name, c := range map[string]struct {
		yield            bool
		work, peer, want time.Duration // for each MiB
	}{
		"an idle node never sleeps":          {false, ms, 0, ms},
		"clients get three quarters":         {true, ms, 0, 4 * ms},
		"also of a slower disk":              {true, 10 * ms, 0, 40 * ms},
		"waiting for a peer is no work":      {true, ms, 20 * ms, 24 * ms},
		"sleeps end at the minimum rate":     {true, 30 * ms, 0, 50 * ms},
		"work below that rate has no sleeps": {true, 80 * ms, 0, 80 * ms},
	} {
		synctest.Test(t, func(t *testing.T) {
			d, began := NewDuty(func() bool { return c.yield }), time.Now()
			for range 100 {
				time.Sleep(c.peer)
				d.Resume()
				time.Sleep(c.work)
				d.Record(t.Context(), 1<<20)
			}
			if got := time.Since(began) / 100; got != c.want {
				t.Errorf("%s: %v for a MiB, want %v", name, got, c.want)
			}
		})
	}
}
