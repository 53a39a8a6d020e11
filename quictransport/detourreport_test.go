//go:build integration

package quictransport

import (
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/time/rate"
)

// These tests are about when a detour is reported, since that holds up a rolling restart.

// expectNoDetoursFor fails if any of the nodes reports a detour within the span.
func expectNoDetoursFor(t *testing.T, span time.Duration, nodes []*node) {
	t.Helper()
	for began := time.Now(); time.Since(began) < span; time.Sleep(100 * time.Millisecond) {
		for _, n := range nodes {
			if got := n.detoursInUse(); len(got) > 0 {
				t.Errorf("after %v, node %d has the detours %v", time.Since(began), n.id, got)
				return
			}
		}
	}
}

// expectDetourFor fails unless node 1 reports its detour to node 2 through node 3 for the span.
func expectDetourFor(t *testing.T, span time.Duration, nodes []*node) {
	t.Helper()
	for end := time.Now().Add(span); time.Now().Before(end) && !t.Failed(); after(100 * time.Millisecond) {
		nodes[0].expectDetours(t, Detour{Peer: 2, Via: 3})
	}
}

// onLinkOf returns a disturbance that drops a share of all datagrams from and to a node.
func onLinkOf(n *node, share float64) func(from, to string, datagram []byte) bool {
	dice := rand.New(rand.NewPCG(1, 2))
	return func(from, to string, _ []byte) bool {
		return (from == n.addr || to == n.addr) && dice.Float64() < share
	}
}

func TestPeerIsJudgedByItsOwnHeartbeat(t *testing.T) {
	for _, beacon := range []time.Duration{500 * time.Millisecond, 2 * time.Second} {
		t.Run(beacon.String(), func(t *testing.T) {
			slowAtFirst := func(c *Config) {
				if c.Self == 1 {
					c.Limits.Beacon, c.Limits.Silence = beacon, 10*beacon
				}
			}
			mesh(t, 3, slowAtFirst, func(t *testing.T, w *testNetwork, nodes []*node) {
				expectNoDetoursFor(t, 8*time.Second, nodes)
				for _, n := range nodes {
					if s := n.Stats(); s.Envelopes != (EnvelopeStats{}) || len(s.Closed) > 0 {
						t.Errorf("node %d counts %+v, and has closed %v", n.id, s.Envelopes, s.Closed)
					}
				}

				w.sim.Cut(nodes[0].addr, nodes[1].addr)
				if took := slowestRequest(t, nodes[1], nodes[0], 100, 3*time.Second); took > time.Second {
					t.Errorf("after a cut, a request has taken %v", took)
				}
				nodes[1].expectDetours(t, Detour{Peer: 1, Via: 3})
			})
		})
	}
}

func TestDetourEndsWithItsCutOnALossyLink(t *testing.T) {
	mesh(t, 3, nil, func(t *testing.T, w *testNetwork, nodes []*node) {
		loses, isCut := onLinkOf(nodes[0], 0.06), new(atomic.Bool)
		cuts := onPair(nodes[0], nodes[1], func([]byte) bool { return isCut.Load() })
		w.sim.Disturb(func(from, to string, datagram []byte) bool {
			return cuts(from, to, datagram) || loses(from, to, datagram)
		})
		isCut.Store(true)
		after(2 * time.Second)
		nodes[0].expectDetours(t, Detour{Peer: 2, Via: 3})

		isCut.Store(false)
		after(12 * time.Second) // twice what is usual, since the order of the datagrams varies
		expectNoDetoursFor(t, 3*time.Second, nodes)
	})
}

func TestLossyLinkOfANodeGetsNoDetour(t *testing.T) {
	mesh(t, 3, nil, func(t *testing.T, w *testNetwork, nodes []*node) {
		w.sim.Disturb(onLinkOf(nodes[0], 0.3))
		// The losses decide when a detour is tried, and about one round in 30 passes without that.
		for range 8 {
			var load sync.WaitGroup
			for range 4 {
				load.Go(func() { keepBusy(t, nodes[0], nodes[1], 3000, 15*time.Second) })
			}
			expectNoDetoursFor(t, 15*time.Second, nodes)
			load.Wait()
			if nodes[0].Stats().Envelopes.Sent > 0 {
				return
			}
		}
		t.Error("no detour was tried")
	})
}

// keepBusy sends requests of a size for a time, which may fail.
func keepBusy(t *testing.T, from, to *node, size int, span time.Duration) {
	for end := time.Now().Add(span); time.Now().Before(end); time.Sleep(30 * time.Millisecond) {
		_, _ = from.Forward(t.Context(), to.id, make([]byte, size))
	}
}

func TestThinPathsThatAreAlikeGetNoDetour(t *testing.T) {
	mesh(t, 3, nil, func(t *testing.T, w *testNetwork, nodes []*node) {
		// Each path has 4 Mbit/s, and drops what exceeds a burst of 8 ms.
		paths := map[[2]string]*rate.Limiter{}
		w.sim.Disturb(func(from, to string, datagram []byte) bool {
			path := [2]string{from, to}
			if paths[path] == nil {
				paths[path] = rate.NewLimiter(500_000, 4000)
			}
			return !paths[path].AllowN(time.Now(), len(datagram))
		})
		var load sync.WaitGroup
		load.Go(func() { keepBusy(t, nodes[0], nodes[1], 100_000, 12*time.Second) })
		expectNoDetoursFor(t, 12*time.Second, nodes)
		load.Wait()
	})
}

// pausingSocket neither reads nor writes for two thirds of the time. Its pauses drift against the
// ticks.
type pausingSocket struct {
	simulatedSocket
	isPausing *atomic.Bool
}

type simulatedSocket interface {
	net.PacketConn
	SetReadBuffer(int) error
	SetWriteBuffer(int) error
	CarriesDetours() bool
}

func (s pausingSocket) wait() {
	if s.isPausing.Load() {
		const pause, period = 350 * time.Millisecond, 510 * time.Millisecond
		time.Sleep(pause - time.Duration(time.Now().UnixNano())%period)
	}
}

func (s pausingSocket) ReadFrom(b []byte) (int, net.Addr, error) {
	defer s.wait()
	return s.simulatedSocket.ReadFrom(b)
}

func (s pausingSocket) WriteTo(b []byte, to net.Addr) (int, error) {
	s.wait()
	return s.simulatedSocket.WriteTo(b, to)
}

func TestPausingNodeGetsNoDetour(t *testing.T) {
	var isPausing atomic.Bool
	pausesAtFirst := func(c *Config) {
		if c.Self == 1 {
			socket := pausingSocket{c.Conn.(simulatedSocket), &isPausing}
			c.Conn = socket
			// Each tick calls this, so the ticks pause too.
			c.NoDetours = func() bool {
				socket.wait()
				return false
			}
		}
	}
	mesh(t, 3, pausesAtFirst, func(t *testing.T, _ *testNetwork, nodes []*node) {
		isPausing.Store(true)
		expectNoDetoursFor(t, 10*time.Second, nodes)
		isPausing.Store(false)
		after(time.Second)
		if nodes[1].Stats().Envelopes.Sent == 0 {
			t.Error("no detour was tried")
		}
	})
}

func TestDetourAroundAFilterOfQUICLasts(t *testing.T) {
	for name, isDropped := range map[string]func(datagram []byte) bool{
		"by the first byte": func(datagram []byte) bool { return datagram[0]&0xc0 != 0 },
		"that passes probes": func(datagram []byte) bool {
			// The sequence number of an envelope begins with zeros.
			return datagram[1]|datagram[2]|datagram[3]|datagram[4] != 0
		},
	} {
		t.Run(name, func(t *testing.T) {
			mesh(t, 3, nil, func(t *testing.T, w *testNetwork, nodes []*node) {
				w.sim.Disturb(onPair(nodes[0], nodes[1], isDropped))
				after(1500 * time.Millisecond)
				expectDetourFor(t, 8*time.Second, nodes)
			})
		})
	}
}

func TestThirdNodeIsReportedWhileAPathFlaps(t *testing.T) {
	mesh(t, 3, nil, func(t *testing.T, w *testNetwork, nodes []*node) {
		a, b := nodes[0], nodes[1]
		w.sim.Cut(a.addr, b.addr)
		after(2 * time.Second)
		// The second gap is too long for a path that has broken only once.
		for _, gap := range []time.Duration{3 * time.Second, 7 * time.Second} {
			w.sim.Heal()
			expectDetourFor(t, gap, nodes)
			w.sim.Cut(a.addr, b.addr)
			expectDetourFor(t, 2*time.Second, nodes)
		}

		w.sim.Heal()
		after(13 * time.Second)
		a.expectDetours(t)
	})
}
