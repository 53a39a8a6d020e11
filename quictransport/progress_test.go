package quictransport

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/testutil/poll"
	"flotilla/quictransport/quictest"
	"flotilla/raft/wire"
)

// thinPath is 320 kbit/s, in bytes.
const thinPath = 40_000

// sendAndWait sends one append, and fails unless the first connection delivers it in time.
func sendAndWait(t *testing.T, a, b *node, size int, within time.Duration) {
	t.Helper()
	mustSend(t, a, 2, wire.LaneAppend, appendOf(1, 2, 7, 1, make([]byte, size)))
	poll.Every(100*time.Millisecond).For(within).Until(t, "the value arrives", func() bool {
		arrived := b.Stats().Append.ReceivedFrames > 0
		if closed := a.Stats().Closed; !arrived && len(closed) > 0 {
			t.Fatalf("nothing has arrived; closed: %v", closed)
		}
		return arrived
	})
}

func TestLargeValueCrossesAThinPath(t *testing.T) {
	for _, rate := range []int{thinPath, thinPath / 4} {
		simulated(t, func(t *testing.T, w *testNetwork) {
			a, b := w.connectedPair(t)
			w.sim.Limit(a.addr, rate)
			sendAndWait(t, a, b, 1e6, 1.2e6*time.Second/time.Duration(rate))
		})
	}
}

func TestLargeValueCrossesALongLossyPath(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sim := quictest.NewNetwork(100 * time.Millisecond)
		t.Cleanup(sim.Close)
		w := &testNetwork{t: t, ca: newCA(t), cluster: testCluster, sim: sim}
		patient := func(c *Config) { c.Limits.Silence = 3 * time.Second } // as the status advises
		a, b := w.node(1, patient), w.node(2, patient)
		connectAll(t, a, b)
		sim.Lose(0.08, 1)
		sendAndWait(t, a, b, 1e6, 2*time.Minute)
		if path := a.Stats().Paths[0]; !path.HeavyLoss {
			t.Errorf("the loss is not heavy: %+v", path)
		}
	})
}

// The small lane is not read while too much of it waits for a large append of the same group.
func TestLaneThatWaitsItsTurnIsNotStalled(t *testing.T) {
	c := &conn{}
	small, bulk := &c.appends.lanes[smallLane].progress, &c.appends.lanes[bulkLane].progress
	small.written.Store(100)
	bulk.written.Store(1e6)
	isStalledAfter := func(from, to clock, step uint64) (stalled bool) {
		for second := from; second <= to; second++ {
			bulk.taken.Add(step)
			stalled = stalled || c.isStalled(second*clock(time.Second), stallTimeout)
		}
		return stalled
	}
	if isStalledAfter(1, 60, 1000) {
		t.Error("it counts as stalled while the other lane moves")
	}
	if !isStalledAfter(61, 66, 0) {
		t.Error("it does not count as stalled when the other lane has stopped")
	}
}

func TestLargeReplyReachesAJoinerOnAThinPath(t *testing.T) {
	simulated(t, func(t *testing.T, w *testNetwork) {
		const size = 2e6
		a := w.node(1, func(c *Config) {
			c.Join = func(context.Context, Joiner, []byte) ([]byte, error) { return make([]byte, size), nil }
		})
		w.sim.Limit(a.addr, thinPath)
		reply, err := w.node(2, nil).AskJoin(t.Context(), a.addr, []byte("let me in"))
		if err != nil || len(reply) != size {
			t.Errorf("%d bytes: %v", len(reply), err)
		}
	})
}
