//go:build integration

package quictransport

import (
	"fmt"
	"net"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"flotilla/raft/wire"
)

// udpOverIPv6 is the size of the two headers, which count towards an MTU.
const udpOverIPv6 = 48

// A tunnel with an MTU of 1,280 bytes carries UDP payloads of 1,232 bytes over IPv6. quic-go's
// default first packet is larger.
func TestNarrowPath(t *testing.T) {
	simulated(t, func(t *testing.T, w *testNetwork) {
		w.sim.DropAbove(1280 - udpOverIPv6)
		a, b := w.connectedPair(t)
		mustSend(t, a, 2, wire.LaneAppend, appendOf(1, 2, 7, 1, make([]byte, 256<<10)))
		b.rec.waitContext(t, 1, 1)
	})
}

// withOptions is a simulated socket that accepts every option. Quic-go looks for larger packets
// only on a socket that lets it forbid fragments.
type withOptions struct {
	net.PacketConn
	syscall.RawConn
}

func (s withOptions) SyscallConn() (syscall.RawConn, error) { return s, nil }
func (withOptions) Control(func(fd uintptr)) error          { return nil }

func TestPathThatShrinksStopsNothing(t *testing.T) {
	t.Setenv("QUIC_GO_DISABLE_RECEIVE_BUFFER_WARNING", "true")
	for _, mtu := range []int{1420, 1280} {
		for _, writesBefore := range []uint64{0, 100} {
			t.Run(fmt.Sprint(mtu, " after ", writesBefore), func(t *testing.T) {
				simulated(t, func(t *testing.T, w *testNetwork) { shrinkPath(t, w, mtu, writesBefore) })
			})
		}
	}
}

func shrinkPath(t *testing.T, w *testNetwork, mtu int, writesBefore uint64) {
	forbidFragments := func(c *Config) { c.Conn = withOptions{PacketConn: c.Conn} }
	a, b := w.node(1, forbidFragments), w.node(2, forbidFragments)
	connectAll(t, a, b)
	after(3 * time.Second) // long enough for QUIC to find a larger size
	for n := range writesBefore {
		mustSend(t, a, 2, wire.LaneAppend, appendOf(1, 2, 7, 10+n, make([]byte, 3000)))
	}

	w.sim.DropAbove(mtu - udpOverIPv6)
	began := time.Now()
	mustSend(t, a, 2, wire.LaneAppend, appendOf(1, 2, 7, 1, make([]byte, 1500)))
	b.rec.waitContext(t, 1, 1)
	if took := time.Since(began); took > 100*time.Millisecond || a.Stats().Connected != 1 {
		t.Errorf("the append took %v, and %d connections", took, a.Stats().Connected)
	}
}

// expectFault waits for the path tests, and checks what n says of its peer. 0 stands for nothing.
func (n *node) expectFault(t *testing.T, peer wire.NodeID, want PathFault) {
	t.Helper()
	var paths []BrokenPath
	if want != 0 {
		paths = []BrokenPath{{peer, want}}
	}
	if got := n.Stats().BrokenPaths; !slices.Equal(got, paths) {
		t.Fatalf("node %d finds %v, want %v", n.id, got, paths)
	}
	if err := n.Peers()[0].LastError; want != 0 && !strings.Contains(err.Error(), want.String()) {
		t.Errorf("the dial of node %d fails with %q", n.id, err)
	}
}

// diagnosisTime is more than a stall and the path tests take together.
const diagnosisTime = 20 * time.Second

func TestPathBelowTheLeastMTUIsGivenUpAndNamed(t *testing.T) {
	simulated(t, func(t *testing.T, w *testNetwork) {
		a, b := w.connectedPair(t)
		w.sim.DropAbove(1000)
		mustSend(t, a, 2, wire.LaneAppend, appendOf(1, 2, 7, 1, make([]byte, 1100)))
		began := time.Now()
		// A heartbeat in the append's packet would be lost with it, and the silence that follows
		// would end the connection even without receipts.
		after(time.Millisecond)
		// Small messages pass all the time, and QUIC has taken all that was written.
		for n := uint64(2); a.Send(2, wire.LaneControl, heartbeat(1, 2, n)) == nil; n++ {
			if time.Since(began) > stallTimeout+time.Second {
				t.Fatal("the connection is kept")
			}
			after(50 * time.Millisecond)
		}

		after(diagnosisTime)
		a.expectFault(t, 2, PathTooNarrow)
		b.expectFault(t, 1, PathTooNarrow)
		w.sim.DropAbove(0)
		after(2 * time.Second)
		a.expectFault(t, 2, 0)
	})
}

func TestPathInOneDirectionIsNamed(t *testing.T) {
	simulated(t, func(t *testing.T, w *testNetwork) {
		a, b := w.connectedPair(t)
		w.sim.CutOneWay(a.addr, b.addr)
		after(diagnosisTime)
		a.expectFault(t, 2, PathOneWay)
		b.expectFault(t, 1, 0) // it cannot tell this from a dead peer

		b.Kill()
		after(diagnosisTime)
		a.expectFault(t, 2, 0)
	})
}

func TestRefusedPeerIsNoFaultOfThePath(t *testing.T) {
	simulated(t, func(t *testing.T, w *testNetwork) {
		a := w.node(1, func(c *Config) { c.Generations = func(wire.NodeID) wire.Generation { return 1 } })
		b := w.node(2, nil)
		must(t, a.SetPeer(2, b.addr))
		must(t, b.SetPeer(1, a.addr))
		for range diagnosisTime / time.Second {
			after(time.Second)
			a.expectFault(t, 2, 0)
			b.expectFault(t, 1, 0)
		}
	})
}

func TestRandomLossIsNamedAsLoss(t *testing.T) {
	simulated(t, func(t *testing.T, w *testNetwork) {
		a, b := w.connectedPair(t)
		w.sim.Lose(0.75, 1)
		found := map[PathFault]int{}
		for range 120 {
			after(time.Second)
			for _, p := range slices.Concat(a.Stats().BrokenPaths, b.Stats().BrokenPaths) {
				found[p.Fault]++
			}
		}
		if len(found) != 1 || found[PathLossy] < 60 {
			t.Errorf("the nodes have found %v", found)
		}
	})
}

func TestPathTestsWithoutNumbersShowANarrowPath(t *testing.T) {
	var w testWindow
	for range minPairs {
		w.record(0, smallTest)
	}
	if !w.isNarrow() || w.hasGaps() {
		t.Errorf("small tests give %+v", w)
	}
	w.record(0, largeTest)
	if w.isNarrow() {
		t.Errorf("a large test gives %+v", w)
	}
}
