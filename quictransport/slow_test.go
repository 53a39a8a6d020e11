//go:build integration

package quictransport

import (
	"context"
	"io"
	"sync/atomic"
	"testing"
	"time"

	"flotilla/raft/wire"
)

// 10,000 transfers that end early, in every way there is, with bytes that nobody read: none leaves
// a half open, and neither stream nor connection credit is lost.
func TestEarlyEndsLeakNothing(t *testing.T) {
	const transfers = 10_000
	simulated(t, func(t *testing.T, w *testNetwork) {
		var served atomic.Int64
		a := w.node(1, nil)
		b := w.node(2, serves(func(_ context.Context, _ wire.NodeID, s *Stream) {
			switch served.Add(1) % 4 {
			case 0: // returns at once
			case 1:
				s.Reset(ReasonRefused)
			case 2:
				for range 8 { // bytes that nobody reads, and during which the peer ends the stream
					if _, err := s.Write(make([]byte, 3000)); err != nil {
						break
					}
				}
			case 3:
				_, _ = s.Read(make([]byte, 10))
			}
		}))
		connectAll(t, a, b)
		unread := make([]byte, 5000)
		for i := range transfers {
			s := mustOpen(t, a, 2)
			_, _ = s.Write(unread)
			switch i % 3 {
			case 0:
				s.Reset(ReasonNone)
			case 1:
				_ = s.Close()
			case 2:
				_, _ = io.Copy(io.Discard, s)
				_ = s.Close()
			}
		}

		waitFor(t, "the counters", func() bool { return a.Stats().SnapshotsOut+b.Stats().SnapshotsIn == 0 })
		if served.Load() < transfers/2 { // the others were gone before they were seen
			t.Errorf("%d served", served.Load())
		}

		after(time.Second)
		c := (*a.routes.Load())[2]
		for range maxBidiStreams {
			if _, err := c.qc.OpenStream(); err != nil {
				t.Fatalf("stream credit is lost: %v", err)
			}
		}

		// The connection has lost no credit either: each lane takes a window while nobody reads.
		for i := range uint64(appendLanes) {
			mustSend(t, a, 2, wire.LaneAppend, appendOf(1, 2, wire.GroupID(i), 100+i, make([]byte, 1<<20)))
			b.rec.waitContext(t, 1, 100+i)
		}
		if a.Stats().Connected != 1 {
			t.Error("the connection was lost on the way")
		}
	})
}
