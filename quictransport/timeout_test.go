package quictransport

import (
	"testing"
	"time"

	"flotilla/raft/wire"
)

// With a long election timeout, no fixed timer disconnects a peer earlier: neither QUIC's nor that
// of a stuck lane.
func TestLongSilenceIsHonoured(t *testing.T) {
	simulated(t, func(t *testing.T, w *testNetwork) {
		longTimeout := func(c *Config) { c.Limits.Beacon, c.Limits.Silence = time.Second, time.Minute }
		a, b := w.node(1, longTimeout), w.node(2, longTimeout)
		connectAll(t, a, b)
		before, _ := a.route(2)
		w.sim.Cut(a.addr, b.addr)
		mustSend(t, a, 2, wire.LaneAppend, appendOf(1, 2, 7, 1, make([]byte, 256<<10)))
		time.Sleep(20 * time.Second)
		if after, err := a.route(2); after != before {
			t.Fatalf("the connection was given up: %v", err)
		}
		w.sim.Heal()
		time.Sleep(20 * time.Second)
		b.rec.waitContext(t, 1, 1)
	})
}
