package quictransport

import (
	"testing"
	"time"

	"flotilla/quictransport/framing"
	"flotilla/raft/wire"
)

// Each message waits for the one before, so it is the last of its burst. QUIC alone would be late
// with one in twenty.
func TestLostEndOfABurstIsResentSoon(t *testing.T) {
	t.Run("control", func(t *testing.T) {
		expectFewLate(t, wire.LaneControl, func(n uint64) []wire.Message { return heartbeat(1, 2, n) })
	})
	t.Run("append", func(t *testing.T) {
		expectFewLate(t, wire.LaneAppend, func(n uint64) []wire.Message { return appendOf(1, 2, 7, n, []byte("x")) })
	})
}

func expectFewLate(t *testing.T, lane wire.Lane, message func(uint64) []wire.Message) {
	simulated(t, func(t *testing.T, w *testNetwork) {
		a, b := w.connectedPair(t)
		w.sim.Lose(0.05, 3)
		// shows that the link is lossy
		mustSend(t, a, 2, wire.LaneAppend, appendOf(1, 2, 7, 5000, make([]byte, 400<<10)))
		b.rec.waitContext(t, 1, 5000)
		late := 0
		for n := range uint64(1000) {
			began := time.Now()
			mustSend(t, a, 2, lane, message(n+1))
			b.rec.waitContext(t, 1, n+1)
			if time.Since(began) > 20*time.Millisecond {
				late++
			}
			after(5 * time.Millisecond)
		}
		if late > 20 {
			t.Errorf("%d of 1,000 messages took over 20 ms", late)
		}
	})
}

func TestLinkThatHasHealedCarriesNoTailFrames(t *testing.T) {
	simulated(t, func(t *testing.T, w *testNetwork) {
		a, _ := w.connectedPair(t)
		const messages = 100
		framesSent := func() uint64 {
			sent := &a.counters.lanes[framing.LaneControl].sentFrames
			before := sent.Load()
			for n := range uint64(messages) {
				mustSend(t, a, 2, wire.LaneControl, heartbeat(1, 2, n+1))
				after(10 * time.Millisecond)
			}
			return sent.Load() - before
		}
		w.sim.Lose(0.2, 3)
		lossy := framesSent()
		w.sim.Heal()
		after(2 * lossyPeriod)
		healed := framesSent()
		const others = 1 + receiptsPerRound
		if healed > messages+others || lossy < 2*messages || lossy > (1+tailFrames)*messages+others {
			t.Errorf("%d messages take %d frames under loss, and %d afterwards", messages, lossy, healed)
		}
	})
}
