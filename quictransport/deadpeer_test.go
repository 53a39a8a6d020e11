package quictransport

import (
	"net/netip"
	"testing"
	"time"

	"flotilla/internal/testutil/testenv"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// One report is enough, though packets of the dead process arrive after it. A request in flight
// ends with the connection.
func TestClosedPortEndsTheConnection(t *testing.T) {
	simulated(t, func(t *testing.T, w *testNetwork) {
		a, b := w.connectedPair(t)
		mustSend(t, b, 1, wire.LaneControl, heartbeat(2, 1, 1))
		_ = syncutil.Sleep(t.Context(), 500*time.Microsecond) // the request is in flight
		b.Kill()
		began := time.Now()
		a.portClosed(netip.MustParseAddrPort(b.addr))
		if _, err := a.Forward(t.Context(), 2, []byte("x")); wire.CodeOf(err) != wire.CodeUnknownOutcome {
			t.Errorf("the request ended with %v", err)
		}
		a.rec.waitPeer(t, 2, wire.PeerDown)
		took, reported := time.Since(began), a.rec.count(2, wire.PeerDied)
		if took > 150*time.Millisecond || reported != 1 {
			t.Errorf("its death was reported %d times, after %v", reported, took)
		}
	})
}

func TestFalseReportsOfAClosedPort(t *testing.T) {
	simulated(t, func(t *testing.T, w *testNetwork) {
		a, b := w.connectedPair(t)
		for range 300 {
			a.portClosed(netip.MustParseAddrPort(b.addr))
			_ = syncutil.Sleep(t.Context(), 7*time.Millisecond)
		}
		if n := a.rec.count(2, wire.PeerDown); n != 0 {
			t.Errorf("the connection to a peer that answers ended %d times", n)
		}
	})
}

// Silence, as of a paused process or a cut link, is no death. Nor is a report about another port.
func TestSilenceIsNoDeath(t *testing.T) {
	simulated(t, func(t *testing.T, w *testNetwork) {
		a, b := w.connectedPair(t)
		w.sim.Cut(a.addr, b.addr)
		a.portClosed(netip.MustParseAddrPort("127.0.0.2:7401"))
		a.portClosed(netip.MustParseAddrPort("127.0.0.3:7400"))
		a.rec.waitPeer(t, 2, wire.PeerDown)
		if a.rec.count(2, wire.PeerDied) != 0 {
			t.Error("a silent peer was taken for dead")
		}
	})
}

// A new process reveals the death of the old one: by a stateless reset if it has the higher id, and
// by dialling if it has the lower.
func TestNewProcessRevealsPeerDeath(t *testing.T) {
	for _, ids := range [][2]wire.NodeID{{1, 2}, {2, 1}} {
		simulated(t, func(t *testing.T, w *testNetwork) {
			stays, dies := w.node(ids[0], nil), w.node(ids[1], nil)
			connectAll(t, stays, dies)
			_ = syncutil.Sleep(t.Context(), time.Second) // until no packet is left to acknowledge
			dies.Kill()
			next := dies.restart(nil)
			must(t, next.SetPeer(stays.id, stays.addr))
			ctx := testenv.Context(t, 100*time.Millisecond)
			if stays.id < dies.id {
				// too small a packet gets no reset
				_, _ = stays.Forward(ctx, dies.id, make([]byte, 100))
			}
			<-ctx.Done()
			if n := stays.rec.count(dies.id, wire.PeerDied); n != 1 {
				t.Errorf("the death of node %d was reported %d times", dies.id, n)
			}
		})
	}
}
