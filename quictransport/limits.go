package quictransport

import (
	"cmp"
	"time"
)

// WireMin and WireMax are the oldest and newest versions of the wire protocol that this build
// speaks. The two ends of a connection agree on a version in their ranges.
const (
	WireMin = 1
	WireMax = 1
)

// Fixed limits. Frame sizes are in package framing, and configurable limits in Limits.
//
// A transport has three kinds of connections: with peers, which are the other nodes of the cluster,
// with clients, and with joiners, which are nodes that ask to be admitted. A connection with a peer
// has several one-way QUIC streams, called lanes:
//   - The control lane carries small messages, such as votes and heartbeats.
//   - The append lanes carry log entries.
//   - The forward lanes carry requests that one node passes to another, and their replies.
//
// Each snapshot travels on a two-way stream of its own. A connection with a peer may also have
// carriers, whose limits are in package carrier.
const (
	// unconfirmedStep is the most that is passed to QUIC in one write to a peer that sends no
	// receipts. Each such write counts as progress, so that peer needs about 3 KB/s.
	unconfirmedStep = 16 << 10
	// appendLanes and forwardLanes count the lanes of each kind: smallLane and bulkLane.
	appendLanes  = 2
	forwardLanes = 2
	// An element takes the bulk lane if it is larger than maxAlwaysSmall, and would fill the small
	// lane beyond its backlog. A path of 20 Mbit/s carries 32 KiB in 13 ms. Appends get more,
	// because a burst of small writes is packed into one.
	maxAlwaysSmall      = 4 << 10
	smallForwardBacklog = 32 << 10
	smallAppendBacklog  = 96 << 10
	// maxParkedBytes bounds the small appends that wait at their receiver for large ones of the
	// same groups (appendOrder). Beyond it the small lane is not read.
	maxParkedBytes = 4 << 20
	// forwardFramesPerRoundTrip bounds how often a forward lane writes on a long path. The fence
	// refuses a whole round trip's frames after a new epoch, and the lane keeps only twice this
	// many to send them again.
	forwardFramesPerRoundTrip = 128
	// maxUniStreams is how many one-way streams a peer may open: the control lane and the others.
	maxUniStreams = 1 + forwardLanes + appendLanes
	// maxBidiStreams is how many two-way streams a peer may open. It is twice the number of
	// snapshots that a peer may send concurrently, so that a refused or closing stream does not
	// block a new one. Clients and joiners use one stream.
	maxBidiStreams = 2 * maxSnapshotsOfPeer
	// maxSnapshotsOfPeer and maxSnapshots bound the incoming snapshots per peer and in total. Each
	// costs a goroutine, a chunk of memory and disk work.
	maxSnapshotsOfPeer = 2
	maxSnapshots       = 4
	// maxJoiners bounds concurrent joins. Joins are rare, and each can make QUIC buffer a
	// streamWindow of unread data for each stream.
	maxJoiners = 16
	// maxAnonymousJoiners bounds the joiners without a certificate, so they cannot crowd out
	// the others.
	maxAnonymousJoiners = 4
	// maxJoinRequest and maxJoinReply bound a joiner's request and the reply to it. The reply
	// contains the catalog, of up to 64 MiB.
	maxJoinRequest = 64 << 10
	maxJoinReply   = 65 << 20
	// streamWindow and connWindow are QUIC's flow control windows: how much unread data one stream,
	// and a whole connection, may have. The connection's window is the sum of those of its streams.
	// So even if the append lanes and snapshots are all full, the control lane can still send.
	//
	// A stream carries at most one window in a round trip. QUIC widens the window of a stream whose
	// reader keeps up, to maxStreamWindow. Linux allows a TCP connection as much by default.
	streamWindow    = 2 << 20
	maxStreamWindow = 4 << 20
	connWindow      = (maxUniStreams + maxBidiStreams) * maxStreamWindow
	// maxRemoved bounds how many ids of removed nodes a transport remembers in order to refuse
	// them. It is ample, since a cluster has tens of nodes.
	maxRemoved = 4096
	// maxReportedErrors is how many different errors of one peer are reported immediately. Further
	// ones are reported at most once per errorReportInterval. The peer chooses the text of its
	// errors, so it could otherwise flood the log. An honest peer has one or two.
	maxReportedErrors = 8
	// maxConnsPerNode bounds the connections that one node may have as a peer, and separately those
	// as a joiner. Two allow for an old connection and its replacement.
	maxConnsPerNode = 2
	// When the network reports that a peer's port is closed, the transport probes the peer to see
	// whether it is dead. probeRounds is how many probes the peer must answer to count as alive.
	// One is not enough, because the first packets to arrive may have been sent before it died. Nor
	// can the transport wait for a second report, because machines limit the rate of those.
	probeRounds = 3
	// wantBuffer is the size in bytes that QUIC asks for the UDP socket's buffers. It is content
	// with enoughBuffer, which Linux doubles. With less, the kernel drops datagrams.
	wantBuffer   = 7 << 20
	enoughBuffer = wantBuffer / 2
)

// Fixed timeouts and intervals. If Limits.Silence is long, it extends idleTimeout, stallTimeout and
// staleEpochTimeout.
const (
	// handshakeIdle is how long an unauthenticated caller may keep a half-open handshake.
	handshakeIdle = 2 * time.Second
	// prefaceTimeout is how long an authenticated peer may take to say who it is.
	prefaceTimeout = 2 * time.Second
	// idleTimeout and keepAlive configure QUIC's own check that a connection is alive. It is only a
	// fallback for the transport's check (Limits.Beacon and Limits.Silence).
	idleTimeout = 3 * time.Second
	keepAlive   = time.Second
	// anonymousJoinTimeout bounds a request of a joiner without a certificate. joinTimeout bounds
	// that of any other joiner, and is long enough for several elections. Neither ends a reply that
	// is arriving.
	anonymousJoinTimeout = 10 * time.Second
	joinTimeout          = 30 * time.Second
	// stallTimeout is how long the peer may receive nothing of what waits in a lane. It learns that
	// from receipts, which come once in receiptInterval.
	stallTimeout    = 5 * time.Second
	receiptInterval = time.Second
	// staleEpochTimeout is how long a peer may keep sending frames with an outdated epoch (see
	// package epoch) before its connection is closed. Each refusal tells the peer the current
	// epoch, so an honest peer stops after a round trip.
	staleEpochTimeout = 5 * time.Second
	// Of two nodes, the one with the lower id normally dials. higherIDDialDelay is how long the
	// other waits before it dials too, which is needed in networks that allow only that direction.
	higherIDDialDelay = time.Second
	// errorReportInterval is the minimum time between reports about a peer that has used up
	// maxReportedErrors.
	errorReportInterval = time.Minute
	// minProbeTimeout is the least time, in addition to the round trips, that a peer has to answer
	// a probe (see probeRounds). It exceeds the 25 ms by which QUIC may delay an acknowledgement.
	minProbeTimeout = 40 * time.Millisecond
	// longRoundTrip is the round trip from which forwardFramesPerRoundTrip applies, and carriers
	// are used. A timer may be a millisecond late, which would be felt on a shorter path.
	longRoundTrip = 16 * time.Millisecond
	// goodbyeTimeout is how long Close waits for peers to disconnect.
	goodbyeTimeout = 300 * time.Millisecond
)

// Limits are the bounds of a Transport that its user may change. A zero field means the default.
type Limits struct {
	// LaneBytes bounds the data that is queued in one connection's append lanes together, and
	// separately that in its forward lanes. The last 32nd is kept for small messages. An append
	// that is sent alone needs only to begin below the bound. Default 8 MiB.
	LaneBytes int
	// Forwards bounds the forwarded requests that await a reply from one peer, and separately those
	// whose callers have left with an early answer. Twice as many requests from that peer may be
	// served at a time. Default 4096.
	Forwards int
	// ForwardBytes bounds the total size of the requests that Forwards counts. Default 8 MiB.
	ForwardBytes int
	// Peers bounds the connections of nodes. Default 256.
	Peers int
	// Clients bounds the connections of clients. Default 1024.
	Clients int
	// Handshakes bounds handshakes in flight from addresses that are not a peer's. Default 128.
	Handshakes int
	// UnvalidatedPerSecond is how many handshakes a second may begin from addresses that have not
	// proved that they can receive packets. Further callers must prove that first, by answering a
	// QUIC Retry. Default 50.
	UnvalidatedPerSecond int
	// Beacon is the interval at which an idle control lane sends an empty frame, to show that it
	// works. Each node announces its own, so they may differ. Default 100 ms.
	Beacon time.Duration
	// Silence is how long a peer may be silent before its connection is closed and dialled again.
	// It should be about the election timeout. A peer with a longer Beacon gets at least three of
	// its own. Default 1 s.
	Silence time.Duration
	// Dial bounds one attempt to connect. It must be longer than two round trips. Default 700 ms.
	Dial time.Duration
	// BackoffMin and BackoffMax bound the random delay between attempts to connect. They should be
	// far below the election timeout. Defaults 20 ms and 250 ms.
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
