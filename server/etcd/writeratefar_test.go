//go:build integration && long

package etcd_test

import (
	"math"
	"testing"
	"time"

	"flotilla/server/etcd/etcdtest"
)

// wantRate fails unless the floods write so many bytes a second, within 5 %, while f runs.
func (c *paced) wantRate(rate float64, f func()) {
	c.t.Helper()
	before, began := c.written.Load(), time.Now()
	f()
	share := float64(c.written.Load()-before) / time.Since(began).Seconds() / rate
	c.t.Logf("%.3f of the rate in %v", share, time.Since(began))
	if math.Abs(share-1) > 0.05 {
		c.t.Fail()
	}
}

// Two of the five nodes have no replica.
func TestWriteRateHoldsAtFiveFarNodes(t *testing.T) {
	const rate = 64 << 10
	o := etcdtest.Options{Nodes: 5, RoundTrip: 80 * time.Millisecond}
	withRate(t, o, "64KiB/s", func(t *testing.T, c *paced) {
		for _, node := range c.Running() {
			c.flood(c.Dial(node, "default"), 4, 4<<10)
		}
		time.Sleep(20 * time.Second) // until the burst is spent, and the leaderships are spread
		c.wantRate(rate, func() { time.Sleep(30 * time.Second) })
		if failed := c.failed.Load(); failed > 0 {
			t.Errorf("%d puts have failed", failed)
		}
		c.wantRate(rate, func() {
			c.Kill(c.Leader("default"))
			time.Sleep(time.Minute)
		})
	})
}
