package detour

import (
	"net"
	"net/netip"
	"sync/atomic"
	"time"

	"flotilla/raft/wire"
)

// tick counts the calls of Router.Tick.
type tick int64

// These are in ticks.
const (
	// quiet is how long a peer may be silent, and how long one of its envelopes counts.
	quiet = 3
	// deafTime is for how long QUIC's datagrams must have come only by the detour to show that it
	// is needed. On a path that merely loses packets, a shorter gap is common.
	deafTime = 8
	// settleTime is how long a detour must work before it spares the direct path.
	settleTime = 10
	// trialTime is how long a detour is sought for a path that is accused.
	trialTime = 20
	// restTime is how long loss accuses no path after its detour was no better. The copies would
	// burden a link that may be full, and hide the loss from the operator.
	restTime = 100
	// memoryTime is how long a comparison outlasts the envelopes. A path that breaks again within
	// it adds to the same lead.
	memoryTime = 30
	// trustTime is how long after an echo the network's refusals are not believed. Anybody can
	// forge those, and nobody an echo.
	trustTime = 50

	// longAgo is the time of something that has not happened.
	longAgo tick = -1 << 40
)

const (
	// A path loses much if it keeps losing more than one packet in lossWeight. Each tick adds the
	// excess to a score, but at most maxLossStep. So the one burst with which a sender finds the
	// limit of a healthy path stays far below lossLimit.
	lossWeight  = 8
	maxLossStep = 16
	lossLimit   = 80
)

// path is the direct path to one peer.
//
// Invariants:
//   - hop is nil exactly while the peer is not connected.
//   - diverted is what Router.divert last concluded. While it is false, a datagram to the peer
//     needs no lock of the router.
//   - A detour works while envelopes of the peer arrive through via, and the path to via can
//     carry them.
type path struct {
	peer wire.NodeID
	// heard says that a datagram of QUIC has come directly since the last tick.
	heard    atomic.Bool
	diverted atomic.Bool
	last     lastDatagrams

	// The router's mutex guards the remaining fields.

	// addr is the address by which QUIC knows the peer. dialed has the latest ones that were
	// dialled since the last connection.
	addr   *net.UDPAddr
	dialed []netip.AddrPort
	hop    *Hop
	// source is where the peer's latest direct probe or echo has come from. A peer with several
	// addresses may send from another one than addr.
	source netip.AddrPort
	// reading is the latest one of the connection.
	reading Reading

	// heardAt is when a datagram of QUIC last came directly, and reachedAt when an envelope did.
	// deliveredAt is when one last came through a third node, even one that cannot carry a detour.
	heardAt, reachedAt, deliveredAt tick
	// lostAt is when the last connection ended, doubtedAt when the network last refused a datagram,
	// and askedAt when the peer last asked for a detour.
	lostAt, doubtedAt, askedAt tick

	// via has brought the peer's envelopes, the last at viaAt. Through one node or another, they
	// have come from envelopesSince to envelopeAt.
	via                               *path
	viaAt, envelopesSince, envelopeAt tick
	report                            report

	lossScore int64
	// heardInStall counts the ticks of the present stall in which the peer was heard.
	heardInStall int
	// accusedAt is when the path last seemed worse than a detour, and excusedAt when a detour last
	// turned out to be no cure for its loss.
	accusedAt, excusedAt tick
	// probes is the number of the last probe, and echoAt the time of the last direct echo.
	probes uint64
	echoAt tick
	ways   comparison

	// sent counts the datagrams of the present tick while the path is diverted, and searchRound
	// says which third nodes are tried in it.
	sent, searchRound int
}

func newPath(peer wire.NodeID, now tick) *path {
	return &path{
		peer:        peer,
		heardAt:     now,
		lostAt:      now,
		doubtedAt:   longAgo,
		askedAt:     longAgo,
		envelopeAt:  longAgo,
		echoAt:      longAgo,
		accusedAt:   longAgo,
		excusedAt:   longAgo,
		reachedAt:   longAgo,
		deliveredAt: longAgo,
		report:      report{neededAt: longAgo},
	}
}

// isSound reports whether the peer is connected, and neither end wants a detour.
func (p *path) isSound() bool { return p.hop != nil && !p.diverted.Load() }

// canCarry reports whether the path may be one of the two legs of a detour. It need not be sound: a
// path that is under suspicion and has no detour itself is better than none.
func (p *path) canCarry(now tick) bool {
	isReached := !p.isSilent(now) || now-p.reachedAt <= quiet
	return p.isSound() || (p.hop != nil && isReached && now-p.envelopeAt > quiet)
}

func (p *path) isSilent(now tick) bool { return now-p.heardAt >= quiet && !p.heard.Load() }

// isDeaf reports whether the peer runs, and has long been heard only through a third node.
func (p *path) isDeaf(now tick) bool { return p.isSilent(now) && p.envelopeAt-p.heardAt >= deafTime }

// hasDetour reports whether a detour works.
func (p *path) hasDetour(now tick) bool {
	return p.via != nil && now-p.viaAt <= quiet && p.via.canCarry(now)
}

// hasHadDetourFor reports whether a detour has carried the connection for that long.
func (p *path) hasHadDetourFor(span, now tick) bool {
	return p.hop != nil && p.hasDetour(now) && now-p.envelopesSince >= span
}

// asks reports whether this node's own evidence calls for a detour.
func (p *path) asks(now tick) bool {
	if p.hop == nil {
		// A path that carries only small datagrams is heard, and still lets no handshake pass.
		return now-p.lostAt >= quiet || now-p.heardAt >= quiet
	}
	isDoubted := now-p.doubtedAt <= quiet && now-p.echoAt > trustTime
	return p.isSilent(now) || p.isAccused(now) || isDoubted
}

func (p *path) isAccused(now tick) bool { return now-p.accusedAt <= trialTime }

// accuse asks for a detour until that has lost its lead. It leaves a trial alone that has begun, so
// that no repeated suspicion can outweigh the probes.
func (p *path) accuse(now tick) {
	if !p.isAccused(now) {
		p.ways.lead = max(p.ways.lead, headStart)
		p.ways.hasSeenLoss = false
	}
	p.accusedAt = now
}

// observe takes the reading of one tick.
func (p *path) observe(r Reading, now tick) {
	before := p.reading
	p.reading = r
	// A peer with several addresses may send from one that is not known here. But QUIC also counts
	// what a third node has delivered, and on a busy machine it may do so much later.
	if r.Received > before.Received && now-p.deliveredAt > memoryTime {
		p.heard.Store(true)
	}

	// The count of lost packets falls when one of them arrives after all.
	excess := lossWeight*(int64(r.Lost)-int64(before.Lost)) - int64(r.Sent-before.Sent)
	if r.IsCrowded || now-p.excusedAt <= restTime {
		excess = min(excess, 0)
	}
	p.lossScore = max(0, p.lossScore+min(excess, maxLossStep))
	if p.lossScore >= lossLimit {
		p.lossScore = 0
		p.accuse(now)
	}

	// QUIC counts a loss only when a later packet is acknowledged, so it misses the worst. The
	// peer's frames then stop, although some of its datagrams arrive. A peer that wakes from a
	// pause may look like that for one tick.
	if !r.IsStalled {
		p.heardInStall = 0
	} else if p.heard.Load() {
		p.heardInStall++
	}
	if p.heardInStall == 2 {
		p.accuse(now)
	}
}

// advance begins a new tick.
func (p *path) advance(now tick) {
	if p.heard.Swap(false) {
		p.heardAt = now
	}
	if p.sent > 0 {
		p.searchRound++
	}
	p.sent = 0

	p.compare(now)
}

// compare lets the probes decide on the accusation. Nothing else can, because the copies hide the
// loss from QUIC.
func (p *path) compare(now tick) {
	hasLost := p.ways.advance(now)
	switch {
	case hasLost && p.isAccused(now):
		p.accusedAt = longAgo
		if p.ways.hasSeenLoss {
			p.excusedAt = now
		}
	case p.hasDetour(now) && (p.isAccused(now) || p.ways.isBetter):
		p.accusedAt = now
	case !p.isAccused(now) && now-p.envelopeAt > memoryTime:
		p.ways = comparison{}
	}
}

// noteEnvelope records that an envelope of the peer has come through third. It reports whether that
// begins a detour.
func (p *path) noteEnvelope(third *path, now tick) (begins bool) {
	begins = !p.hasDetour(now)
	if now-p.envelopeAt > quiet {
		p.envelopesSince = now
	}
	p.envelopeAt = now
	if begins || third == p.via || p.prefers(third, now) {
		p.via, p.viaAt = third, now
	}
	return begins
}

// prefers reports whether third is to take over a detour that works. The first third node to answer
// is the nearest. But if the two ends have kept different ones, both settle on the lower id.
func (p *path) prefers(third *path, now tick) bool {
	if third.isSound() != p.via.isSound() {
		return third.isSound()
	}
	return third.peer < p.via.peer && now-p.envelopesSince > quiet
}

// Reading is what QUIC knows of a connection at one tick. The counts are those of its packets.
type Reading struct {
	Sent, Lost, Received uint64
	// RoundTrip is the shortest one, and RoundTripTicks the usual one in whole ticks.
	RoundTrip      time.Duration
	RoundTripTicks int
	// IsStalled says that the peer's next frame is overdue, or a chunk of one on a carrier.
	IsStalled bool
	// IsCrowded says that this node's carriers may cause the loss. They close if it lasts, and only
	// then does it count against the path.
	IsCrowded bool
}
