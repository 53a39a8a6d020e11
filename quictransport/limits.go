package quictransport

import (
	"cmp"
	"time"
)

// The wire versions this build speaks. The range is negotiated per connection.
const (
	WireMin = 1
	WireMax = 1
)

// Fixed limits. Frame sizes are in package framing, and configurable limits in Limits.
const (
	// writeStep is how much is given to QUIC in one write; progress is checked after each.
	writeStep = 256 << 10
	// appendLanes is the number of append lanes: two let one decode while the other waits for a
	// lost packet.
	appendLanes = 2
	// maxUniStreams is how many one-way streams a peer may open: control, forward, the
	// append lanes.
	maxUniStreams = 2 + appendLanes
	// maxBidiStreams is how many two-way streams a peer may open. It is twice the number of
	// snapshots served, so that a refused or closing stream does not block a new one. Clients and
	// joiners use one stream.
	maxBidiStreams = 2 * maxSnapshotsOfPeer
	// maxSnapshotsOfPeer and maxSnapshots bound the incoming snapshots per peer and in total. Each
	// costs a goroutine, a chunk of memory and disk work.
	maxSnapshotsOfPeer = 2
	maxSnapshots       = 4
	// maxJoiners bounds concurrent joins. Joins are rare, and each can make QUIC buffer a
	// connWindow of unread data.
	maxJoiners = 16
	// maxAnonymousJoiners bounds the joiners without a certificate, so they cannot crowd out
	// the others.
	maxAnonymousJoiners = 4
	// maxJoinRequest and maxJoinReply bound a joiner's request and the reply to it. The reply
	// contains the catalog, of up to 64 MiB.
	maxJoinRequest = 64 << 10
	maxJoinReply   = 65 << 20
	// streamWindow and connWindow are the flow control windows. They are fixed, and the
	// connection's is the sum of its streams', so that full append lanes and snapshots can never
	// take the credit of the control lane.
	streamWindow = 2 << 20
	connWindow   = (maxUniStreams + maxBidiStreams) * streamWindow
	// maxRemoved bounds the ids remembered as removed; a cluster has tens of nodes.
	maxRemoved = 4096
	// maxReportedErrors is how many different errors of one peer are reported before
	// errorReportInterval applies. The bound is needed because the peer chooses the text. An honest
	// peer has one or two.
	maxReportedErrors = 8
	// maxConnsPerNode bounds one node's connections as a peer, and also as a joiner. It allows an
	// old one and its replacement.
	maxConnsPerNode = 2
	// probeRounds is how often a peer must answer to refute one report of a closed port. The first
	// answers may be packets that it sent before it died, and a second report may never come,
	// because machines limit their rate.
	probeRounds = 3
	// firstPacket is the UDP payload that a connection begins with. It is the minimum that QUIC
	// allows, and fits a path that carries 1,280 bytes in all, as tunnels do. Larger sizes are
	// found by probing.
	firstPacket = 1200
	// wantBuffer is the UDP buffer QUIC wants, in bytes; less drops datagrams before the wire.
	wantBuffer = 7 << 20
)

// Fixed times, each with its reason. A longer Limits.Silence extends idleTimeout, stallTimeout and
// refuseTimeout.
const (
	// handshakeIdle is how long an unauthenticated caller may keep a half-open handshake.
	handshakeIdle = 2 * time.Second
	// prefaceTimeout is how long an authenticated peer may take to say who it is.
	prefaceTimeout = 2 * time.Second
	// idleTimeout and keepAlive configure QUIC's own liveness check, a fallback for the beacons.
	idleTimeout = 3 * time.Second
	keepAlive   = time.Second
	// anonymousJoinTimeout bounds a join without a certificate. joinTimeout bounds any other, and
	// allows for several elections.
	anonymousJoinTimeout = 10 * time.Second
	joinTimeout          = 30 * time.Second
	// stallTimeout is how long a lane may take to write one writeStep. That amounts to a minimum
	// rate of about 50 KB/s.
	stallTimeout = 5 * time.Second
	// refuseTimeout is how long a peer may keep sending stale frames despite refusals. An honest
	// peer stops after a round trip.
	refuseTimeout = 5 * time.Second
	// dialTimeout is how long the node with the higher id waits for the other to dial, before it
	// dials too. It must dial in networks in which only one direction can be dialled.
	dialTimeout = time.Second
	// errorReportInterval is the minimum time between reports about a peer that has used up
	// maxReportedErrors.
	errorReportInterval = time.Minute
	// minProbeTimeout is the minimum time, beyond the round trips, that a peer has to refute a
	// report of a closed port. QUIC may delay an acknowledgement by 25 ms.
	minProbeTimeout = 40 * time.Millisecond
	// goodbyeTimeout is how long Close waits for peers to disconnect.
	goodbyeTimeout = 300 * time.Millisecond
)

// Limits are the bounds of a Transport that an embedder may change. A zero field means the default.
type Limits struct {
	// LaneBytes bounds the data that is queued in one connection's append lanes together, and
	// separately that in its forward lane. Default 8 MiB.
	LaneBytes int
	// Forwards bounds the requests in flight to one peer, and those being served for it.
	// Default 4096.
	Forwards int
	// ForwardBytes bounds the total size of the requests in flight to one peer, and of those being
	// served for it. Default 8 MiB.
	ForwardBytes int
	// Peers bounds the connections of nodes. Default 256.
	Peers int
	// Clients bounds the connections of clients. Default 1024.
	Clients int
	// Handshakes bounds handshakes in flight from addresses that are not a peer's. Default 128.
	Handshakes int
	// UnvalidatedPerSecond is how many handshakes a second may begin from unvalidated addresses.
	// Further ones must answer a QUIC Retry first. Default 50.
	UnvalidatedPerSecond int
	// Beacon is the interval of liveness frames on a control lane that carries nothing else.
	// Default 100 ms.
	Beacon time.Duration
	// Silence is how long a peer may be silent before its connection is closed and dialled again.
	// It should be about the election timeout. Default 1 s.
	Silence time.Duration
	// Dial bounds one attempt to connect; it must hold two round trips. Default 700 ms.
	Dial time.Duration
	// BackoffMin and BackoffMax are the bounds of the jittered delay between attempts, far below
	// the election timeout. Defaults 20 ms and 250 ms.
	BackoffMin, BackoffMax time.Duration
}

// withDefaults returns l with its zero fields replaced.
func (l Limits) withDefaults() Limits {
	l.LaneBytes = cmp.Or(l.LaneBytes, 8<<20)
	l.Forwards = cmp.Or(l.Forwards, 4096)
	l.ForwardBytes = cmp.Or(l.ForwardBytes, 8<<20)
	l.Peers = cmp.Or(l.Peers, 256)
	l.Clients = cmp.Or(l.Clients, 1024)
	l.Handshakes = cmp.Or(l.Handshakes, 128)
	l.UnvalidatedPerSecond = cmp.Or(l.UnvalidatedPerSecond, 50)
	l.Beacon = cmp.Or(l.Beacon, 100*time.Millisecond)
	l.Silence = cmp.Or(l.Silence, time.Second)
	l.Dial = cmp.Or(l.Dial, 700*time.Millisecond)
	l.BackoffMin = cmp.Or(l.BackoffMin, 20*time.Millisecond)
	l.BackoffMax = cmp.Or(l.BackoffMax, 250*time.Millisecond)
	return l
}
