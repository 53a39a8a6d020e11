//go:build integration

package quictransport

import (
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"flotilla/raft/wire"
)

// mesh runs f with nodes that have ids from 1, are all connected, and may use detours.
func mesh(t *testing.T, size int, change func(*Config), f func(*testing.T, *testNetwork, []*node)) {
	t.Helper()
	simulated(t, func(t *testing.T, w *testNetwork) {
		w.sim.AllowDetours()
		var nodes []*node
		for id := range wire.NodeID(size) {
			nodes = append(nodes, w.node(id+1, change))
		}
		connectAll(t, nodes...)
		after(time.Second)
		f(t, w, nodes)
	})
}

// slowestRequest has several callers send requests of a size for a time, all of which must succeed.
func slowestRequest(t *testing.T, from, to *node, size int, span time.Duration) time.Duration {
	t.Helper()
	times := make([]time.Duration, 4)
	var callers sync.WaitGroup
	for i := range times {
		callers.Go(func() {
			for end := time.Now().Add(span); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
				began := time.Now()
				if _, err := from.Forward(t.Context(), to.id, make([]byte, size)); err != nil {
					t.Errorf("a request of node %d: %v", from.id, err)
					return
				}
				times[i] = max(times[i], time.Since(began))
			}
		})
	}
	callers.Wait()
	return slices.Max(times)
}

func (n *node) expectDetours(t *testing.T, want ...Detour) {
	t.Helper()
	if got := n.Stats().Detours; !slices.Equal(got, want) {
		t.Errorf("node %d has the detours %v, want %v", n.id, got, want)
	}
}

func (n *node) isConnectedTo(other *node) bool { return (*n.routes.Load())[other.id] != nil }

// onPair returns a disturbance that drops some of the datagrams between two nodes.
func onPair(a, b *node, drops func(datagram []byte) bool) func(from, to string, datagram []byte) bool {
	return func(from, to string, datagram []byte) bool {
		isBetween := from == a.addr && to == b.addr || from == b.addr && to == a.addr
		return isBetween && drops(datagram)
	}
}

func TestConnectionSurvivesABrokenPath(t *testing.T) {
	for name, c := range map[string]struct {
		breakPath func(w *testNetwork, a, b *node)
		size      int
		slowest   time.Duration
	}{
		"a cut":                    {func(w *testNetwork, a, b *node) { w.sim.Cut(a.addr, b.addr) }, 100, 500 * time.Millisecond},
		"a cut under full windows": {func(w *testNetwork, a, b *node) { w.sim.Cut(a.addr, b.addr) }, 20_000, 600 * time.Millisecond},
		"one way":                  {func(w *testNetwork, a, b *node) { w.sim.CutOneWay(a.addr, b.addr) }, 20_000, 600 * time.Millisecond},
		"the other way":            {func(w *testNetwork, a, b *node) { w.sim.CutOneWay(b.addr, a.addr) }, 20_000, 600 * time.Millisecond},
		"half of the packets": {func(w *testNetwork, a, b *node) {
			dice := rand.New(rand.NewPCG(rand.Uint64(), 2))
			w.sim.Disturb(onPair(a, b, func([]byte) bool { return dice.IntN(2) == 0 }))
		}, 100, 3 * time.Second},
		"large packets": {func(w *testNetwork, a, b *node) {
			w.sim.Disturb(onPair(a, b, func(datagram []byte) bool { return len(datagram) > 1000 }))
		}, 3000, 4 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			mesh(t, 3, nil, func(t *testing.T, w *testNetwork, nodes []*node) {
				a, b := nodes[0], nodes[1]
				c.breakPath(w, a, b)
				if took := slowestRequest(t, a, b, c.size, 7*time.Second); took > c.slowest {
					t.Errorf("a request has taken %v", took)
				}
				if took := slowestRequest(t, b, a, c.size, 2*time.Second); took > 100*time.Millisecond {
					t.Errorf("over the detour, a request takes %v", took)
				}
				after(5 * time.Second) // an idle detour stays
				a.expectDetours(t, Detour{Peer: 2, Via: 3})
				b.expectDetours(t, Detour{Peer: 1, Via: 3})

				w.sim.Heal()
				after(3 * time.Second)
				sent := a.Stats().Envelopes.Sent + b.Stats().Envelopes.Sent
				slowestRequest(t, a, b, c.size, time.Second)
				if more := a.Stats().Envelopes.Sent + b.Stats().Envelopes.Sent - sent; more > 0 {
					t.Errorf("the mended path still has %d envelopes", more)
				}
				after(3 * time.Second) // the report outlasts the detour
				a.expectDetours(t)
				b.expectDetours(t)
				if closed := a.Stats().Closed; len(closed) > 0 {
					t.Errorf("connections have ended: %v", closed)
				}
			})
		})
	}
}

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
