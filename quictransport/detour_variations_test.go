//go:build integration

package quictransport

import (
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"flotilla/raft/wire"
)

func (n *node) isConnectedTo(other *node) bool { return (*n.routes.Load())[other.id] != nil }

func TestSoundNetworkHasNoEnvelopes(t *testing.T) {
	mesh(t, 3, nil, func(t *testing.T, w *testNetwork, nodes []*node) {
		after(10 * time.Second)
		w.sim.Lose(0.01, 1)
		slowestRequest(t, nodes[0], nodes[1], 5000, 5*time.Second)
		for _, n := range nodes {
			if got := n.Stats().Envelopes; got != (EnvelopeStats{}) {
				t.Errorf("node %d counts %+v", n.id, got)
			}
		}
	})
}

func TestOnlyThirdNodeIsFoundInTime(t *testing.T) {
	mesh(t, 7, nil, func(t *testing.T, w *testNetwork, nodes []*node) {
		a, b := nodes[0], nodes[1]
		for _, other := range nodes[2:6] {
			w.sim.Cut(other.addr, b.addr)
		}
		w.sim.Cut(a.addr, b.addr)
		if took := slowestRequest(t, a, b, 100, 4*time.Second); took > 700*time.Millisecond {
			t.Errorf("a request has taken %v", took)
		}
		a.expectDetours(t, Detour{Peer: 2, Via: 7})
	})
}

func TestDetourMovesWhenItsThirdNodeDies(t *testing.T) {
	mesh(t, 4, nil, func(t *testing.T, w *testNetwork, nodes []*node) {
		a, b := nodes[0], nodes[1]
		w.sim.Cut(a.addr, b.addr)
		after(4 * time.Second)
		found := a.Stats().Detours
		if len(found) != 1 {
			t.Fatalf("the detours are %v", found)
		}
		first := found[0].Via
		b.expectDetours(t, Detour{Peer: 1, Via: first})

		nodes[first-1].Kill()
		slowestRequest(t, a, b, 100, 4*time.Second)
		a.expectDetours(t, Detour{Peer: 2, Via: 3 + 4 - first})
	})
}

func TestRestartedNodeConnectsByADetour(t *testing.T) {
	mesh(t, 3, nil, func(t *testing.T, w *testNetwork, nodes []*node) {
		w.sim.Cut(nodes[0].addr, nodes[1].addr)
		nodes[1].Kill()
		after(2 * time.Second)
		nodes[1] = nodes[1].restart(nil)
		connectAll(t, nodes...)
		// A rolling restart asks at this moment whether the third node may stop.
		nodes[0].expectDetours(t, Detour{Peer: 2, Via: 3})
		slowestRequest(t, nodes[0], nodes[1], 100, 4*time.Second)
	})
}

// Such a path is never silent, so only the detour before the restart shows that it is broken.
func TestDetourAroundANarrowPathOutlastsARestart(t *testing.T) {
	mesh(t, 3, nil, func(t *testing.T, w *testNetwork, nodes []*node) {
		w.sim.Disturb(onPair(nodes[0], nodes[1], func(datagram []byte) bool { return len(datagram) > 1000 }))
		slowestRequest(t, nodes[0], nodes[1], 3000, 7*time.Second)
		nodes[1].Kill()
		after(2 * time.Second)
		nodes[1] = nodes[1].restart(nil)
		connectAll(t, nodes...)
		for range 10 {
			nodes[0].expectDetours(t, Detour{Peer: 2, Via: 3})
			after(300 * time.Millisecond)
		}

		w.sim.Heal()
		after(6 * time.Second)
		nodes[0].expectDetours(t)
	})
}

func TestDetourHasOneHop(t *testing.T) {
	mesh(t, 4, nil, func(t *testing.T, w *testNetwork, nodes []*node) {
		for _, pair := range [][2]int{{0, 2}, {0, 3}, {1, 3}} {
			w.sim.Cut(nodes[pair[0]].addr, nodes[pair[1]].addr)
		}
		after(5 * time.Second)
		nodes[0].expectDetours(t, Detour{Peer: 3, Via: 2})
		if nodes[0].isConnectedTo(nodes[3]) {
			t.Error("the ends of the chain are connected")
		}
	})
}

func TestThirdNodeCarriesOnlyWhatItMay(t *testing.T) {
	for name, forbid := range map[string]func(third *node, isOff *atomic.Bool){
		"detours are off":    func(_ *node, isOff *atomic.Bool) { isOff.Store(true) },
		"an end was removed": func(third *node, _ *atomic.Bool) { third.RemovePeer(1) },
		"an end is shut out": func(third *node, _ *atomic.Bool) { third.ShutOut([]wire.NodeID{2}) },
	} {
		t.Run(name, func(t *testing.T) {
			var isOff atomic.Bool
			onlyAtThird := func(c *Config) {
				if c.Self == 3 {
					c.NoDetours = isOff.Load
				}
			}
			mesh(t, 3, onlyAtThird, func(t *testing.T, w *testNetwork, nodes []*node) {
				w.sim.Cut(nodes[0].addr, nodes[1].addr)
				after(2 * time.Second)
				forbid(nodes[2], &isOff)
				after(200 * time.Millisecond)
				passed := nodes[2].Stats().Envelopes.PassedOn
				after(3 * time.Second)
				if more := nodes[2].Stats().Envelopes.PassedOn - passed; passed == 0 || more > 0 {
					t.Errorf("it has passed on %d envelopes before, and %d after", passed, more)
				}
				if nodes[0].isConnectedTo(nodes[1]) {
					t.Error("the ends are still connected")
				}
			})
		})
	}
}

// Whoever sees an envelope on the wire may send it again, or change it.
func TestCopiedEnvelopeIsNotPassedOn(t *testing.T) {
	mesh(t, 3, nil, func(t *testing.T, w *testNetwork, nodes []*node) {
		third := nodes[2]
		seen := make(chan []byte, 20)
		w.sim.Cut(nodes[0].addr, nodes[1].addr)
		w.sim.Disturb(func(_, to string, datagram []byte) bool {
			if to == third.addr && datagram[0]&0xf0 == 0x10 && len(seen) < cap(seen) {
				seen <- slices.Clone(datagram)
			}
			return false
		})
		after(2 * time.Second)
		w.sim.Heal()
		after(3 * time.Second)

		before := third.Stats().Envelopes
		stranger := w.sim.Listen(t, "127.0.0.99:7400")
		for range cap(seen) {
			envelope := <-seen
			renumbered := slices.Clone(envelope)
			renumbered[1]++
			for _, datagram := range [][]byte{envelope, renumbered} {
				_, err := stranger.WriteTo(datagram, third.Addr().(*net.UDPAddr))
				must(t, err)
			}
		}
		after(time.Second)
		if got := third.Stats().Envelopes; got.PassedOn != before.PassedOn || got.Dropped != before.Dropped+40 {
			t.Errorf("the counts have gone from %+v to %+v", before, got)
		}
	})
}

func TestSearchForADeadPeerIsCheap(t *testing.T) {
	mesh(t, 6, nil, func(t *testing.T, _ *testNetwork, nodes []*node) {
		nodes[5].Kill()
		after(3 * time.Second)
		before := nodes[0].Stats().Envelopes.Sent
		after(10 * time.Second)
		if perSecond := (nodes[0].Stats().Envelopes.Sent - before) / 10; perSecond == 0 || perSecond > 20 {
			t.Errorf("it sends %d envelopes a second", perSecond)
		}
	})
}

// The third node finds a peer by its id, so a dial of its old address succeeds.
func TestDetourEndsWhenThePeerIsFoundAtItsNewAddress(t *testing.T) {
	mesh(t, 3, nil, func(t *testing.T, w *testNetwork, nodes []*node) {
		a, third := nodes[0], nodes[2]
		nodes[1].Kill()
		after(2 * time.Second)
		nodes[1].addr = "127.0.0.22:7400"
		moved := nodes[1].restart(nil)
		must(t, moved.SetPeer(1, "127.0.0.11:7400"))
		connectAll(t, moved, third)
		after(6 * time.Second)
		a.expectDetours(t, Detour{Peer: 2, Via: 3})

		must(t, a.SetPeer(2, moved.addr))
		after(6 * time.Second)
		a.expectDetours(t)
		moved.expectDetours(t)
		slowestRequest(t, a, moved, 100, time.Second)
	})
}

func TestDetourOutlastsALossyLeg(t *testing.T) {
	mesh(t, 3, nil, func(t *testing.T, w *testNetwork, nodes []*node) {
		a, b := nodes[0], nodes[1]
		w.sim.Cut(a.addr, b.addr)
		after(2 * time.Second)
		count := 0
		w.sim.Disturb(onPair(a, nodes[2], func([]byte) bool {
			count++
			return count%5 == 0
		}))
		var onLeg sync.WaitGroup
		onLeg.Go(func() { slowestRequest(t, a, nodes[2], 3000, 5*time.Second) })
		slowestRequest(t, a, b, 100, 5*time.Second)
		onLeg.Wait()
	})
}

func TestFullUplinkGetsNoLastingDetour(t *testing.T) {
	mesh(t, 3, nil, func(t *testing.T, w *testNetwork, nodes []*node) {
		w.sim.Limit(nodes[0].addr, 200_000)
		slowestRequest(t, nodes[0], nodes[1], 100_000, 6*time.Second)
		nodes[0].expectDetours(t)
	})
}

func TestForgedRefusalsGetNoLastingDetour(t *testing.T) {
	mesh(t, 3, nil, func(t *testing.T, _ *testNetwork, nodes []*node) {
		for range 80 {
			nodes[0].portClosed(netip.MustParseAddrPort(nodes[1].addr))
			after(100 * time.Millisecond)
			nodes[0].expectDetours(t)
		}
	})
}

// A firewall may answer as a closed port does.
func TestRefusedPeerIsNotDeadWhileADetourReachesIt(t *testing.T) {
	mesh(t, 3, nil, func(t *testing.T, w *testNetwork, nodes []*node) {
		a, b := nodes[0], nodes[1]
		w.sim.Cut(a.addr, b.addr)
		for range 40 {
			a.portClosed(netip.MustParseAddrPort(b.addr))
			after(100 * time.Millisecond)
		}
		if closed := a.Stats().Closed; len(closed) > 0 {
			t.Errorf("connections have ended: %v", closed)
		}
	})
}

func TestMendedPathCarriesADetourAtOnce(t *testing.T) {
	mesh(t, 3, nil, func(t *testing.T, w *testNetwork, nodes []*node) {
		a := nodes[0]
		w.sim.Cut(a.addr, nodes[1].addr)
		after(4 * time.Second)
		w.sim.Heal()
		w.sim.Cut(a.addr, nodes[2].addr)
		if took := slowestRequest(t, a, nodes[2], 100, 3*time.Second); took > 900*time.Millisecond {
			t.Errorf("a request has taken %v", took)
		}
	})
}
