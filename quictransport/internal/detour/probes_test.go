package detour

import (
	"net"
	"testing"
)

// sentKinds empties the queue. It returns the kinds of the envelopes, by the port they go to.
func sentKinds(r *Router) map[int][]kind {
	kinds := map[int][]kind{}
	for len(r.queue) > 0 {
		a := <-r.queue
		kinds[a.to.Port] = append(kinds[a.to.Port], kind(a.envelope[0]))
	}
	return kinds
}

// On a busy machine, envelopes come in bursts, and QUIC counts their datagrams late.
func TestDetourAroundACutIsSteadyAndCheap(t *testing.T) {
	r := NewRouter()
	r.Attach(&net.UDPConn{}) // The envelopes stay in the queue.
	toPeer, _ := hopPair(t, 2)
	toThird, _ := hopPair(t, 3)
	r.Connected(2, &net.UDPAddr{Port: 2}, toPeer)
	r.Connected(3, &net.UDPAddr{Port: 3}, toThird)
	p, third := r.paths[2], r.paths[3]

	for i := range uint64(60) {
		third.heard.Store(true)
		if i%6 == 0 {
			r.noteDelivery(p, third, false)
		}
		r.Observe(2, Reading{Received: i})
		sentKinds(r)
		r.Tick(false)

		if i >= quiet && !p.isSilent(r.now) {
			t.Fatalf("at tick %d, the peer counts as heard directly", i)
		}
		if got := sentKinds(r); i > 2*deafTime && p.hasDetour(r.now) && len(got[3]) > 0 {
			t.Fatalf("at tick %d, the third node gets %v", i, got[3])
		}
	}
}
