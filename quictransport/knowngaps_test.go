//go:build integration

package quictransport

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"flotilla/quictransport/quictest"
	"flotilla/raft/wire"
)

// These tests follow the advice of docs/reference/known-gaps.md, which names each in its entry.
// Each also shows its fault, so it fails once that is mended and the entry is to go.

// writeTimeout is how long the writes of these tests wait, as those of etcd's API do by default.
const writeTimeout = 7 * time.Second

// write forwards a request of that size, and reports whether it was answered in time. Any other
// failure fails the test.
func (n *node) write(to *node, size int) (isAnswered bool) {
	t := n.w.t
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), writeTimeout)
	defer cancel()
	_, err := n.Forward(ctx, to.id, make([]byte, size))
	hasTimedOut := wire.CodeOf(err) == wire.CodeUnknownOutcome && errors.Is(err, context.DeadlineExceeded)
	if err != nil && !hasTimedOut {
		t.Errorf("a write of node %d: %v", n.id, err)
	}
	return err == nil
}

func answerNothing(context.Context, wire.NodeID, []byte) ([]byte, error) { return nil, nil }

// A large answer follows a large request on its lane, and displaces it from the frames that are
// kept before its refusal has come back.
func TestLargeRequestThatANewEpochHasLostCanBeRepeated(t *testing.T) {
	farPair(t, func(t *testing.T, a, b *node) {
		const requestBytes, answerBytes = 4 << 20, 5<<20 + 64<<10
		var served atomic.Int32
		b.rec.setServe(func(context.Context, wire.NodeID, []byte) ([]byte, error) {
			served.Add(1)
			return nil, nil
		})
		isWritten := make(chan struct{})
		a.rec.setServe(func(ctx context.Context, _ wire.NodeID, _ []byte) ([]byte, error) {
			select {
			case <-isWritten:
			case <-ctx.Done():
			}
			return make([]byte, answerBytes), nil
		})

		var isAnswered bool
		var callers sync.WaitGroup
		callers.Go(func() { b.write(a, 10) })
		callers.Go(func() { isAnswered = a.write(b, requestBytes) })
		after(time.Second)
		b.fence.Apply(5)
		a.fence.Apply(5)
		waitFor(t, "the request to be written", func() bool {
			set := &a.connTo(2).forward
			set.mu.Lock()
			defer set.mu.Unlock()
			return set.backlog() == 0
		})
		close(isWritten)
		callers.Wait()
		if isAnswered || served.Load() != 0 || a.Stats().Resent != 0 {
			t.Fatalf("the request is not lost: served %d times, with %d frames resent", served.Load(), a.Stats().Resent)
		}

		if !a.write(b, requestBytes) || served.Load() != 1 {
			t.Errorf("the repeated request was not answered, or was served %d times", served.Load())
		}
	})
}

// An MTU of 1,248 bytes passes QUIC's own packets, and drops them only in envelopes.
func TestDetourCarriesLargeValuesOverPathsThatAreWideEnough(t *testing.T) {
	for mtu, passes := range map[int]bool{1280: true, 1248: false} {
		t.Run(fmt.Sprint("an MTU of ", mtu), func(t *testing.T) {
			mesh(t, 4, nil, func(t *testing.T, w *testNetwork, nodes []*node) {
				a, b := nodes[0], nodes[1]
				w.sim.DropAbove(1280 - udpOverIPv6)
				w.sim.Cut(a.addr, b.addr)
				after(4 * time.Second)
				found := a.Stats().Detours
				if len(found) != 1 {
					t.Fatalf("the detours are %v", found)
				}
				third := nodes[found[0].Via-1]
				w.sim.Disturb(onPair(third, b, func(datagram []byte) bool { return len(datagram) > mtu-udpOverIPv6 }))

				_, err := a.Forward(t.Context(), b.id, make([]byte, 100_000))
				if passes {
					must(t, err)
				} else if wire.CodeOf(err) != wire.CodeUnknownOutcome {
					t.Errorf("the large value gets %v, want an unknown outcome", err)
				}
			})
		})
	}
}

// behindRouter is a socket whose datagrams to one peer pass a router with a slow link. Unlike with
// Network.Limit, they wait in the router's queue, which drops those that it has no room for.
//
// Other peers are not behind that link. A full queue could drop all beacons to them for a second,
// and so end their connections.
type behindRouter struct {
	*quictest.Endpoint
	peer           string
	bytesPerSecond int
	// queue is the longest time for which a datagram waits.
	queue time.Duration

	mu sync.Mutex
	// emptyAt is when the last datagram in the queue leaves.
	emptyAt time.Time
}

func (s *behindRouter) WriteTo(b []byte, to net.Addr) (int, error) {
	if to.String() != s.peer {
		return s.Endpoint.WriteTo(b, to)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	wait := max(time.Until(s.emptyAt), 0)
	if wait > s.queue {
		return len(b), nil
	}
	wait += time.Duration(len(b)) * time.Second / time.Duration(s.bytesPerSecond)
	s.emptyAt = time.Now().Add(wait)
	datagram := slices.Clone(b)
	// The socket may be closed by then, and the datagram is lost like any other.
	time.AfterFunc(wait, func() { _, _ = s.Endpoint.WriteTo(datagram, to) })
	return len(b), nil
}

// requestTimeOnAFullPath returns the upper quartile of the times of small requests, in the first
// seconds in which five groups fill a path whose router has that queue. The median would not do,
// because a long queue may last for only half of those seconds.
func requestTimeOnAFullPath(t *testing.T, queue time.Duration) time.Duration {
	times := make([]time.Duration, 60)
	var hasOpened atomic.Bool
	routed := func(c *Config) {
		if c.Self != 1 {
			return
		}
		c.Conn = &behindRouter{Endpoint: c.Conn.(*quictest.Endpoint), peer: simAddr(2), bytesPerSecond: 500_000, queue: queue}
		c.Events = func(e Event) {
			if e.Kind == EventCarriers {
				hasOpened.Store(true)
			}
		}
	}
	onLongPath(t, routed, func(t *testing.T, r *bulkRig) {
		// Carriers open only on a path that has lately lost a packet.
		r.loseEvery(20)
		r.transfer(1, 1)
		r.w.sim.Heal()

		// Each round of appends fills the path for a second.
		for range 4 {
			r.send(5)
		}
		after(time.Second)
		var callers sync.WaitGroup
		for i := range times {
			callers.Go(func() {
				began := time.Now()
				if !r.a.write(r.b, 100) {
					t.Error("a small request has timed out")
				}
				times[i] = time.Since(began)
			})
			after(50 * time.Millisecond)
		}
		callers.Wait()
		r.transfer(5, 1)
		r.expectAllArrived()
		if !hasOpened.Load() {
			t.Error("no carrier has opened")
		}
	})
	slices.Sort(times)
	return times[len(times)*3/4]
}

func TestShortQueueKeepsRequestsQuickBesideCarriers(t *testing.T) {
	long := requestTimeOnAFullPath(t, 500*time.Millisecond)
	short := requestTimeOnAFullPath(t, 20*time.Millisecond)
	const quick = 240 * time.Millisecond // The path's own round trip is 80 ms.
	if short > quick || long <= quick {
		t.Errorf("a request takes %v with a short queue, and %v with a long one", short, long)
	}
}

func TestLargeValuesPassALongDetourOneAtATime(t *testing.T) {
	withCarriers(t, nil, func(t *testing.T, r *bulkRig) {
		const tenants, size = 5, 250_000
		r.b.rec.setServe(answerNothing)
		writeTogether := func() (timedOut int) {
			var count atomic.Int32
			var writers sync.WaitGroup
			for range tenants {
				writers.Go(func() {
					if !r.a.write(r.b, size) {
						count.Add(1)
					}
				})
			}
			writers.Wait()
			return int(count.Load())
		}
		if timedOut := writeTogether(); timedOut > 0 {
			t.Fatalf("%d writes time out on the direct path", timedOut)
		}

		// The detour is twice as long as the path, and loses as much.
		r.transfer(tenants, 1)
		r.w.sim.Cut(r.a.addr, r.b.addr)
		count := 0
		r.w.sim.Disturb(func(from, to string, _ []byte) bool {
			if from != simAddr(3) || to != r.b.addr {
				return false
			}
			count++
			return count%100 == 0
		})
		after(6 * time.Second)
		r.a.expectDetours(t, Detour{Peer: 2, Via: 3})
		r.expectCarriers(0)
		timedOut := writeTogether()
		if timedOut == 0 {
			t.Fatal("no write times out on the detour")
		}

		// The values that have timed out are still sent, so the first repetition waits behind them.
		for tries := 1; !r.a.write(r.b, size); tries++ {
			if tries == 3 {
				t.Fatal("the first write has timed out three more times")
			}
		}
		for range timedOut - 1 {
			if !r.a.write(r.b, size) {
				t.Error("a write has timed out alone")
			}
		}
		r.expectCarriers(0) // The minute is not over.
	})
}

// nat stands before one node, and passes only the datagrams for the port that it has given to that.
type nat struct {
	// inside is the node's own address, which its peers are told to dial.
	inside *net.UDPAddr
	port   atomic.Int32
}

func (n *nat) changePort()  { n.port.Add(1) }
func (n *nat) forwardPort() { n.port.Store(int32(n.inside.Port)) }

// outsideNAT is the socket of any other node.
type outsideNAT struct {
	*quictest.Endpoint
	nat *nat
}

func (s outsideNAT) ReadFrom(b []byte) (int, net.Addr, error) {
	n, from, err := s.Endpoint.ReadFrom(b)
	if err == nil && from.String() == s.nat.inside.String() {
		from = &net.UDPAddr{IP: s.nat.inside.IP, Port: int(s.nat.port.Load())}
	}
	return n, from, err
}

func (s outsideNAT) WriteTo(b []byte, to net.Addr) (int, error) {
	switch udp := to.(*net.UDPAddr); {
	case !udp.IP.Equal(s.nat.inside.IP):
		return s.Endpoint.WriteTo(b, to)
	case udp.Port == int(s.nat.port.Load()):
		return s.Endpoint.WriteTo(b, s.nat.inside)
	}
	return len(b), nil
}

// withNATBefore is like withCarriers, but the receiver b has that id and is behind a NAT. The NAT
// has so far kept its port.
func withNATBefore(t *testing.T, id wire.NodeID, f func(*testing.T, *bulkRig, *nat)) {
	n := &nat{inside: mustResolve(t, simAddr(id)).(*net.UDPAddr)}
	n.forwardPort()
	outside := func(c *Config) {
		if c.Self != id {
			c.Conn = outsideNAT{c.Conn.(*quictest.Endpoint), n}
		}
	}
	onLongPath(t, outside, func(t *testing.T, r *bulkRig) {
		if r.a.id == id {
			r.a, r.b = r.b, r.a
		}
		r.loseEvery(100)
		r.transfer(5, 2)
		r.expectCarriers(5)
		r.w.sim.Heal()
		r.b.rec.setServe(answerNothing)
		f(t, r, n)
	})
}

// Node 1 has dialled the connection, which therefore follows it to the new port. The carriers do
// not.
func TestNewPortOfANATFailsLargeRequestsForFiveSeconds(t *testing.T) {
	withNATBefore(t, 1, func(t *testing.T, r *bulkRig, n *nat) {
		n.changePort()
		began := time.Now()
		_, err := r.a.Forward(t.Context(), r.b.id, make([]byte, 50_000))
		if took := time.Since(began); wire.CodeOf(err) != wire.CodeUnknownOutcome || took > 6*time.Second {
			t.Errorf("after %v, the request gets %v", took, err)
		}
		after(time.Second)
		slowestRequest(t, r.a, r.b, 50_000, 100*time.Millisecond)
	})
}

// Node 2 has accepted the connection, so its peer keeps sending to the old port.
func TestDetourAroundANATEndsWithAForwardedPortOrARestart(t *testing.T) {
	for name, advice := range map[string]func(*bulkRig, *nat){
		"a forwarded port": func(_ *bulkRig, n *nat) { n.forwardPort() },
		"a restart": func(r *bulkRig, _ *nat) {
			must(r.t, r.b.Close(r.t.Context()))
			after(time.Second)
			r.b = r.b.restart(nil)
			r.b.Redial() // as a node does at its start
			must(r.t, r.b.SetPeer(1, simAddr(1)))
			must(r.t, r.b.SetPeer(3, simAddr(3)))
		},
	} {
		t.Run(name, func(t *testing.T) {
			withNATBefore(t, 2, func(t *testing.T, r *bulkRig, n *nat) {
				n.changePort()
				after(10 * time.Second)
				r.a.expectDetours(t, Detour{Peer: 2, Via: 3})

				advice(r, n)
				after(10 * time.Second)
				r.a.expectDetours(t)
				r.b.expectDetours(t)
				if !r.a.write(r.b, 50_000) {
					t.Error("a write has timed out")
				}
			})
		})
	}
}
