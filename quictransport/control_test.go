package quictransport

import (
	"testing"
	"time"

	"flotilla/raft/wire"
)

// receiptsPerRound includes the notice of the interval between beacons.
const receiptsPerRound = appendLanes + forwardLanes + 1

func TestMessagesTakeThePlaceOfBeacons(t *testing.T) {
	simulated(t, func(t *testing.T, w *testNetwork) {
		a, _ := w.connectedPair(t)
		after(50 * time.Millisecond) // between two beacons
		before := a.Stats().Control.SentFrames
		for n := range uint64(10) {
			mustSend(t, a, 2, wire.LaneControl, heartbeat(1, 2, n))
			after(100 * time.Millisecond)
		}
		after(time.Second)
		if sent := a.Stats().Control.SentFrames - before; sent != 10+9+2*receiptsPerRound {
			t.Errorf("%d frames, want 10 with messages, then 9 beacons, and two rounds of receipts", sent)
		}
	})
}
