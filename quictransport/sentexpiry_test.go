package quictransport

import (
	"context"
	"testing"
	"time"

	"flotilla/raft/wire"
)

// keptBytes returns the size of the frames that n keeps for a resend.
func (n *node) keptBytes() (bytes int) {
	for _, c := range *n.routes.Load() {
		c.forward.mu.Lock()
		for i := range c.forward.lanes {
			lane := &c.forward.lanes[i]
			ring := lane.sent // a copy, because Take forgets the frame
			for seq := range lane.lastFrame.seq {
				_, elements, _ := ring.Take(seq + 1)
				bytes += len(elements)
			}
		}
		c.forward.mu.Unlock()
	}
	return bytes
}

func echoRequest(_ context.Context, _ wire.NodeID, request []byte) ([]byte, error) {
	return request, nil
}

func TestFramesThatThePeerHasReadAreDropped(t *testing.T) {
	simulated(t, func(t *testing.T, w *testNetwork) {
		a, b := w.connectedPair(t)
		b.rec.setServe(echoRequest)
		for range 2 {
			for _, size := range []int{10, 300 << 10} {
				_, err := a.Forward(t.Context(), 2, make([]byte, size))
				must(t, err)
			}
			after(refusalTime - receiptInterval/2)
			if a.keptBytes() < 300<<10 || b.keptBytes() < 300<<10 {
				t.Errorf("while a refusal may come, the nodes keep %d and %d bytes", a.keptBytes(), b.keptBytes())
			}
			after(refusalTime + 3*receiptInterval)
			if a.keptBytes() != 0 || b.keptBytes() != 0 {
				t.Errorf("the idle nodes keep %d and %d bytes", a.keptBytes(), b.keptBytes())
			}
		}
	})
}

func TestFrameThatIsRefusedAfterALongWayIsWrittenAgain(t *testing.T) {
	simulated(t, func(t *testing.T, w *testNetwork) {
		const size = 15 * thinPath // for 15 seconds
		a, b := w.connectedPair(t)
		w.sim.Limit(b.addr, thinPath)
		b.rec.setServe(func(context.Context, wire.NodeID, []byte) ([]byte, error) {
			// The caller's epoch rises while the reply is on its way.
			time.AfterFunc(time.Second, func() { a.fence.Apply(5) })
			return make([]byte, size), nil
		})

		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if reply, err := a.Forward(ctx, 2, nil); len(reply) != size {
			t.Fatalf("%d bytes, %v", len(reply), err)
		}
		if resent := b.Stats().Resent; resent != 1 {
			t.Errorf("%d frames were written again, want 1", resent)
		}
	})
}
