package steward

import (
	"slices"
	"sync"
	"time"

	"flotilla/raft/wire"
)

// probation finds the peers that keep failing ("flapping"). If such a node leads a group, its next
// failure causes an election, and the new leader resets the TTLs of the leases. So a peer that has
// failed twice is on probation: it must stay up for a while before this node hands it a leadership.
//
// A failure is a lost connection or a restart. A restart shows as a new incarnation, which counts a
// node's starts. The period of probation is a multiple of the peer timeout, the silence after which
// a connection is closed. It is 30 peer timeouts (firstProbation) after the second failure, 60
// after the third, and so on up to 600 (maxProbation).
//
// Every node judges by what it sees itself, so probation works without group 0. It is safe for
// concurrent use.
type probation struct {
	mu    sync.Mutex
	peers map[wire.NodeID]*peerHistory
}

// peerHistory is what this node has seen of one peer.
type peerHistory struct {
	incarnation wire.Incarnation
	up          bool
	upSince     time.Time
	// mayBeLocal says that, while this peer was down, there was a moment when this node reached no
	// peer at all. This node may then have been the one that was cut off, so the outage does not
	// count against the peer.
	mayBeLocal bool
	// failures counts the restarts and lost connections. It is reset when the peer has stayed up
	// for maxProbation peer timeouts.
	failures int
	// flapping says that the peer is up and on probation.
	flapping bool
}

// observe records which peers are connected at the time now, and returns those that are on
// probation, sorted. connected maps each connected peer to its incarnation.
func (p *probation) observe(
	connected map[wire.NodeID]wire.Incarnation,
	peerTimeout time.Duration,
	now time.Time,
) (flapping []wire.NodeID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.peers == nil {
		p.peers = map[wire.NodeID]*peerHistory{}
	}

	for n, incarnation := range connected {
		if p.peers[n] == nil {
			p.peers[n] = &peerHistory{incarnation: incarnation, up: true, upSince: now}
		}
	}

	for n, peer := range p.peers {
		incarnation, up := connected[n]
		if up {
			peer.noteUp(incarnation, peerTimeout, now)
		} else {
			peer.up = false
			peer.mayBeLocal = peer.mayBeLocal || len(connected) == 0
		}

		peer.flapping = up && now.Sub(peer.upSince) < peer.probationPeriod(peerTimeout)
		if peer.flapping {
			flapping = append(flapping, n)
		}
	}
	slices.Sort(flapping)
	return flapping
}

// noteUp records that the peer is connected at the time now, with the given incarnation.
func (peer *peerHistory) noteUp(incarnation wire.Incarnation, peerTimeout time.Duration, now time.Time) {
	restarted := incarnation != peer.incarnation
	backFromOwnOutage := !peer.up && !peer.mayBeLocal
	switch {
	case restarted || backFromOwnOutage:
		*peer = peerHistory{
			incarnation: incarnation,
			up:          true,
			upSince:     now,
			failures:    peer.failures + 1,
		}
	case !peer.up:
		// The peer is back, and the outage may have been this node's.
		peer.up, peer.mayBeLocal = true, false
	case now.Sub(peer.upSince) >= maxProbation*peerTimeout:
		// The peer has stayed up for long enough to have a clean record.
		peer.failures = 0
	}
}

// probationPeriod returns how long the peer must stay up to end its probation. It is 0 until the
// second failure.
func (peer *peerHistory) probationPeriod(peerTimeout time.Duration) time.Duration {
	if peer.failures < 2 {
		return 0
	}
	// The period doubles with each failure after the second. The shift is bounded so that it cannot
	// overflow.
	const enoughDoublings = 10
	return min((firstProbation*peerTimeout)<<min(peer.failures-2, enoughDoublings), maxProbation*peerTimeout)
}

// Flapping returns the peers that are on probation after three failures or more, sorted. It leaves
// out a peer with only two failures, because those may well be restarts by an operator.
func (s *Steward) Flapping() (nodes []wire.NodeID) {
	s.probation.mu.Lock()
	defer s.probation.mu.Unlock()
	for n, peer := range s.probation.peers {
		if peer.flapping && peer.failures > 2 {
			nodes = append(nodes, n)
		}
	}
	slices.Sort(nodes)
	return nodes
}
