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
	// settleTime is how long a detour must work before it counts as more than a hiccup.
	settleTime = 10
	// reportTime is how long it must work before it is reported. That is longer than the probes
	// need to end a detour that a pause of the peer has begun.
	reportTime = 25
	// trialTime is how long a detour is sought for a path that loses packets.
	trialTime = 20
	// relapseTime is how soon after a detour the next one shows that the path was not mended.
	relapseTime = 30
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
	// heard says that a datagram has come directly since the last tick.
	heard    atomic.Bool
	diverted atomic.Bool
	last     lastDatagrams

	// The router's mutex guards the remaining fields.

	// addr is the address by which QUIC knows the peer. dialed has the latest ones that were
	// dialled since the last connection.
	addr   *net.UDPAddr
	dialed []netip.AddrPort
	hop    *Hop
	// reading is the latest one of the connection.
	reading Reading

	// heardAt is when a datagram last came directly, lostAt when the last connection ended,
	// doubtedAt when the network last refused a datagram, and askedAt when the peer last asked for
	// a detour.
	heardAt, lostAt, doubtedAt, askedAt tick

	// via has brought the peer's envelopes, the last at viaAt. Through one node or another, they
	// have come from envelopesSince to envelopeAt.
	via                               *path
	viaAt, envelopesSince, envelopeAt tick
	// reported is the third node of the detour that was last reported, or NoNode.
	reported wire.NodeID
	// wasBridged says that the path has not been sound since a detour was reported. It outlasts the
	// connection, because a restart of the peer mends no path.
	wasBridged bool

	lossScore int64
	// heardInStall counts the ticks of the present stall in which the peer was heard.
	heardInStall int
	// accusedAt is when the path was last known to need a proof. probes is the number of the last
	// probe, and echoAt the time of the last echo.
	accusedAt, echoAt tick
	probes            uint64
	proof             proof

	// sent counts the datagrams of the present tick while the path is diverted, and searchRound
	// says which third nodes are tried in it.
	sent, searchRound int
}

func newPath(peer wire.NodeID, now tick) *path {
	return &path{
		peer:       peer,
		heardAt:    now,
		lostAt:     now,
		doubtedAt:  longAgo,
		askedAt:    longAgo,
		envelopeAt: longAgo,
		echoAt:     longAgo,
		accusedAt:  longAgo,
	}
}

// isSound reports whether the peer is connected, and neither end wants a detour.
func (p *path) isSound() bool { return p.hop != nil && !p.diverted.Load() }

// canCarry reports whether the path may be one of the two legs of a detour. It need not be sound: a
// path that is under suspicion and has no detour itself is better than none.
func (p *path) canCarry(now tick) bool {
	return p.isSound() || (p.hop != nil && !p.isSilent(now) && now-p.envelopeAt > quiet)
}

func (p *path) isSilent(now tick) bool { return now-p.heardAt >= quiet && !p.heard.Load() }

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
	lacksProof := now-p.accusedAt <= trialTime && !p.proof.isComplete()
	return p.isSilent(now) || lacksProof || isDoubted
}

// accuse makes the path need a new proof.
func (p *path) accuse(now tick) { p.accusedAt, p.proof = now, proof{} }

// observe takes the reading of one tick.
func (p *path) observe(r Reading, now tick) {
	before := p.reading
	p.reading = r
	// A peer with several addresses may send from one that is not known here.
	if r.Received > before.Received && now-p.envelopeAt > quiet {
		p.heard.Store(true)
	}

	// The count of lost packets falls when one of them arrives after all.
	excess := lossWeight*(int64(r.Lost)-int64(before.Lost)) - int64(r.Sent-before.Sent)
	if r.IsCrowded {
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

	// Copies hide the loss, and a single datagram does not show that a path is mended. So from now
	// on only the probes end this detour.
	if p.hasHadDetourFor(settleTime, now) {
		p.accusedAt = now
	}
	if now-p.heardAt >= quiet {
		p.proof = proof{}
	}
}

// noteEnvelope records that an envelope of the peer has come through third. It reports whether that
// begins a detour.
func (p *path) noteEnvelope(third *path, now tick) (begins bool) {
	begins = !p.hasDetour(now)
	if pause := now - p.envelopeAt; pause > quiet {
		p.envelopesSince, p.proof = now, proof{}
		if p.hop != nil && pause <= relapseTime {
			p.accusedAt = now
		}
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

func (p *path) noteEcho(number uint64, now tick) {
	p.echoAt = now
	p.proof.add(number)
}

// Reading is what QUIC knows of a connection at one tick. The counts are those of its packets.
type Reading struct {
	Sent, Lost, Received uint64
	RoundTrip            time.Duration
	// IsStalled says that the peer's next frame is overdue, or a chunk of one on a carrier.
	IsStalled bool
	// IsCrowded says that this node's carriers may cause the loss. They close if it lasts, and only
	// then does it count against the path.
	IsCrowded bool
}
