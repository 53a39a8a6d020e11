package quictransport

import (
	"testing"

	"flotilla/raft/wire"
)

// A tunnel with an MTU of 1,280 bytes carries UDP payloads of 1,232 bytes over IPv6. quic-go's
// default first packet is larger.
func TestNarrowPath(t *testing.T) {
	simulated(t, func(t *testing.T, w *testNetwork) {
		w.sim.DropAbove(1232)
		a, b := w.connectedPair(t)
		mustSend(t, a, 2, wire.LaneAppend, appendOf(1, 2, 7, 1, make([]byte, 256<<10)))
		b.rec.waitContext(t, 1, 1)
	})
}
