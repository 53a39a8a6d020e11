package detour

import (
	"context"
	"net"
	"net/netip"
	"slices"

	"flotilla/internal/sys/quicsock"
	"flotilla/raft/wire"
)

const (
	// maxSearchCopies bounds the datagrams of one tick that are copied while no detour works. The
	// peer may be dead, or of a release that ignores envelopes.
	maxSearchCopies = 8
	// maxDirect bounds the datagrams of one tick that still go directly beside a settled detour.
	// QUIC sees only the loss of the detour, so it would flood a direct path that is thinner.
	maxDirect = 16
)

// Outgoing implements quicsock.Diverter.
func (r *Router) Outgoing(batch []byte, segment int, to *net.UDPAddr) quicsock.Diversion {
	if !isQUIC(batch) || segment > quicsock.PacketBytes {
		return quicsock.NotCopied
	}
	index := r.index.Load()
	if e, ok := parse(batch); ok && index.isOwnHop[e.hop] {
		return quicsock.NotCopied // It is a probe or an echo, which tests the direct path.
	}
	p := index.byAddr[keyOf(to)]
	if p == nil {
		return quicsock.NotCopied
	}
	p.last.keep(batch[:min(len(batch), segment)])
	if !p.diverted.Load() {
		return quicsock.NotCopied
	}

	plan := r.planCopies(p, (len(batch)+segment-1)/segment)
	for datagram := range slices.Chunk(batch, segment) {
		for _, third := range plan.thirds {
			r.sent.Add(1)
			// An envelope that cannot be sent is lost like any datagram.
			_, _ = r.socket.WriteTo(third.hop.seal(plan.kind, uint64(p.peer), datagram), third.addr)
		}
	}
	return plan.diversion
}

// copyPlan says where the copies of a batch go. It is used without the router's mutex, because a
// write may block.
type copyPlan struct {
	kind      kind
	thirds    []third
	diversion quicsock.Diversion
}

type third struct {
	hop  *Hop
	addr *net.UDPAddr
}

func (r *Router) planCopies(p *path, datagrams int) (plan copyPlan) {
	r.mu.Lock()
	defer r.mu.Unlock()
	earlier := p.sent
	p.sent += datagrams
	if !p.hasDetour(r.now) && earlier >= maxSearchCopies {
		return plan
	}

	plan.kind = r.kindFor(p)
	for _, t := range r.thirdsFor(p) {
		plan.thirds = append(plan.thirds, third{t.hop, t.addr})
		plan.diversion = quicsock.Copied
	}
	if p.hasHadDetourFor(settleTime, r.now) && earlier >= maxDirect {
		plan.diversion = quicsock.Replaced
	}
	return plan
}

// Incoming implements quicsock.Diverter.
func (r *Router) Incoming(b []byte, from *net.UDPAddr) (int, *net.UDPAddr) {
	index := r.index.Load()
	e, isWhole := parse(b)
	sender, isKnown := pathHop{}, false
	if isWhole {
		sender, isKnown = index.byHop[e.hop]
	}
	if !isKnown && !isEnvelope(b) {
		if p := index.pathFrom(keyOf(from)); p != nil && isQUIC(b) {
			p.heard.Store(true)
		}
		return len(b), from
	}

	if !isKnown || !sender.hop.accepts(e, b) {
		r.dropped.Add(1)
		return 0, from
	}
	if origin := r.open(e, sender, keyOf(from)); origin != nil {
		return copy(b, e.datagram), origin
	}
	return 0, from
}

// pathFrom returns the path of the peer that sends from an address, or nil.
func (x *index) pathFrom(source netip.AddrPort) *path {
	if p := x.byAddr[source]; p != nil {
		return p
	}
	return x.bySource[source]
}

// open acts on an authentic envelope that has come from source. It returns the address of the
// origin if QUIC is to get the datagram, and otherwise nil.
func (r *Router) open(e envelope, sender pathHop, source netip.AddrPort) (origin *net.UDPAddr) {
	r.mu.Lock()
	defer r.mu.Unlock()
	from, other := sender.path, r.paths[wire.NodeID(e.number)]
	from.reachedAt = r.now
	switch {
	case r.isOff || from.hop != sender.hop:
		r.dropped.Add(1)
	case e.kind&^likeQUIC == probe || e.kind&^likeQUIC == echo:
		if from.source != source {
			from.source = source
			r.reindex()
		}
		r.openDirect(e, from)
	case other == nil || other == from:
		r.dropped.Add(1)
	case e.kind&^asking == deliver:
		r.noteDelivery(other, from, e.kind&asking != 0)
		if isEnvelope(e.datagram) {
			r.openInner(e.datagram, other, from)
			return nil
		}
		r.received.Add(1)
		return other.addr
	case from.canCarry(r.now) && other.canCarry(r.now):
		r.passedOn.Add(1)
		r.enqueue(addressed{other.hop.seal(deliver|e.kind&asking, uint64(from.peer), e.datagram), other.addr})
	default:
		r.dropped.Add(1)
	}
	return nil
}

// noteDelivery records that an envelope of p's peer has come through third. The caller holds mu.
func (r *Router) noteDelivery(p, third *path, asks bool) {
	p.deliveredAt = r.now
	if asks {
		p.askedAt = r.now
	}
	begins := third.canCarry(r.now) && p.noteEnvelope(third, r.now)
	r.divert(p)
	// The answer shows the peer that this third node works.
	if begins && p.hop != nil && p.diverted.Load() {
		r.resendLast(p)
		r.wakeOthers(p)
	}
}

// enqueue has Run send an envelope. The socket's reader and the ticker must never wait for room.
func (r *Router) enqueue(a addressed) {
	select {
	case r.queue <- a:
	default:
		r.dropped.Add(1)
	}
}

// Run sends the queued envelopes until ctx ends.
func (r *Router) Run(ctx context.Context) {
	for {
		select {
		case a := <-r.queue:
			_, _ = r.socket.WriteTo(a.envelope, a.to) // it is lost like any datagram
		case <-ctx.Done():
			return
		}
	}
}
