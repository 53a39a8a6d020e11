package detour

import "flotilla/internal/sys/quicsock"

// A probe counts as lost after minPatience ticks, and two round trips each to the peer and to the
// third node. maxPatience bounds the pairs that wait.
const (
	minPatience = 5
	maxPatience = 100
)

// probePadding gives a probe the size of a full datagram, since a way may carry only small ones.
var probePadding [quicsock.PacketBytes - Overhead]byte

// sendProbes tests both ways to p's peer, whose detour works. The caller holds mu.
func (r *Router) sendProbes(p *path) {
	roundTrips := tick(p.reading.RoundTripTicks + p.via.reading.RoundTripTicks)
	dueAt := r.now + min(minPatience+2*roundTrips, maxPatience)
	// A detour that alone brings the peer's datagrams needs no probes, which would only burden its
	// third node. It then counts as losing none.
	probesDetour := !p.isDeaf(r.now)

	for range pairsPerTick {
		p.probes++
		// The direct probe goes first, so that a full queue of this node favours no detour.
		r.enqueue(addressed{p.hop.seal(probe|likeQUIC, p.probes, probePadding[:]), p.addr})
		if probesDetour {
			r.sendThrough(p.via, p, p.hop.seal(probe, p.probes, probePadding[:]))
		}
		sent := pair{number: p.probes, dueAt: dueAt}
		sent.isEchoed[byDetour] = !probesDetour
		p.ways.waiting = append(p.ways.waiting, sent)
	}
}

// sendThrough sends a probe or an echo to p's peer through third, which takes it for a datagram of
// QUIC. The caller holds mu.
func (r *Router) sendThrough(third, p *path, inner []byte) {
	r.enqueue(addressed{third.hop.seal(r.kindFor(p), uint64(p.peer), inner), third.addr})
}

// openDirect acts on an authentic probe or echo that has come directly from p's peer. The caller
// holds mu.
func (r *Router) openDirect(e envelope, p *path) {
	if e.kind&^likeQUIC == probe {
		r.enqueue(addressed{p.hop.seal(echo|e.kind&likeQUIC, e.number, nil), p.addr})
		return
	}
	p.echoAt = r.now
	p.ways.noteEcho(e.number, directly)
}

// openInner acts on a probe or an echo that third has delivered from p's peer. The caller holds mu.
func (r *Router) openInner(inner []byte, p, third *path) {
	e, isWhole := parse(inner)
	isAuthentic := isWhole && p.hop != nil && p.hop.accepts(e, inner)
	switch {
	case isAuthentic && e.kind == probe:
		r.sendThrough(third, p, p.hop.seal(echo, e.number, nil))
	case isAuthentic && e.kind == echo:
		p.ways.noteEcho(e.number, byDetour)
	default:
		r.dropped.Add(1)
	}
}
