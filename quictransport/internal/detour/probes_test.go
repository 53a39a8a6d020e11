package detour

import (
	"net"
	"slices"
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

// Release 0.8 gives QUIC whatever a third node delivers, and whatever begins like QUIC.
func TestPeerOfRelease08GetsOnlyWhatItKnows(t *testing.T) {
	r := NewRouter()
	r.Attach(&net.UDPConn{}) // The envelopes stay in the queue.
	toPeer, atPeer := hopPair(t, 2)
	toThird, _ := hopPair(t, 3)
	peerAddr := &net.UDPAddr{Port: 2}
	r.Connected(2, peerAddr, toPeer)
	r.Connected(3, &net.UDPAddr{Port: 3}, toThird)
	p, third := r.paths[2], r.paths[3]

	r.Incoming(atPeer.seal(probe, 1, probePadding[:]), peerAddr)
	if got := sentKinds(r); !slices.Equal(got[2], []kind{echo}) {
		t.Errorf("its probe is answered with %v", got)
	}

	// tickWithDetour has the peer's datagrams arrive both ways.
	tickWithDetour := func() {
		p.heard.Store(true)
		third.heard.Store(true)
		p.noteEnvelope(third, r.now)
		r.Tick(false)
	}
	p.accuse(r.now)
	for range 2 * trialTime {
		tickWithDetour()
		if got := sentKinds(r); len(got) != 1 || !slices.Equal(got[2], []kind{probe, probe}) {
			t.Fatalf("a tick sends %v", got)
		}
	}
	if got := r.Detours(); len(got) != 1 {
		t.Errorf("while no probe is echoed, the detours are %v", got)
	}

	for range minPatience + keptLead/-alike/pairsPerTick {
		tickWithDetour()
		r.Incoming(atPeer.seal(echo, p.probes-1, nil), peerAddr)
		r.Incoming(atPeer.seal(echo, p.probes, nil), peerAddr)
	}
	if !p.isSound() {
		t.Error("its echoes do not end the detour")
	}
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
		r.Observe(2, Reading{Received: i, EchoesBothWays: true})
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
