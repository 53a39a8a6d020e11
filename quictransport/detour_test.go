package quictransport

import (
	"math/rand/v2"
	"slices"
	"sync"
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
