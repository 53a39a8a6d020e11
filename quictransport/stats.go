package quictransport

import (
	"cmp"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quic-go/quic-go"

	"flotilla/quictransport/framing"
	"flotilla/raft/wire"
)

// LaneStats counts the traffic on one kind of lane, over all peers. A connection to a peer has
// several lanes, which are separate QUIC streams for different kinds of traffic, so that one kind
// does not hold up another. A frame is the unit that is sent on a lane.
type LaneStats struct {
	SentFrames, ReceivedFrames uint64
	SentBytes, ReceivedBytes   uint64
	// Dropped counts the messages that were not sent because the lane was full or blocked.
	Dropped uint64
}

// Stats is a snapshot of a Transport's counters.
type Stats struct {
	// Control is for Raft's small messages, Append for those with log entries, and Forward for
	// requests that one node forwards to another.
	Control, Append, Forward LaneStats
	// Snapshot counts transfers of snapshots, each of which has a stream of its own. Its SentFrames
	// are the streams that this node has opened, its ReceivedFrames those that it has served, and
	// its Dropped those that were refused.
	Snapshot LaneStats
	// SnapshotsOut and SnapshotsIn are the numbers of snapshot streams that are open now.
	SnapshotsOut, SnapshotsIn int
	// These count incoming frames that were refused for the sender's epoch, which counts the
	// leaderships of group 0. For FenceRefused that epoch was older than this node's, and for
	// FenceImplausible it was too far ahead to be believed. AuthorityRefused counts forwarded
	// requests whose sender had not applied the current epoch yet.
	FenceRefused, FenceImplausible, AuthorityRefused uint64
	// RefusalsHeard counts this node's frames that peers have refused in that way. Resent counts
	// the frames on the forward lane that were then sent again.
	RefusalsHeard, Resent uint64
	// Unreachable counts the attempts to send to a peer to which there was no connection.
	Unreachable uint64
	// Peers and Clients are the numbers of current connections. Connected counts all connections to
	// peers that were ever established.
	Peers, Clients int
	Connected      uint64
	// Dials counts the attempts to connect to a peer, and DialsFailed those that have failed.
	Dials, DialsFailed uint64
	// HandshakesRefused counts the incoming handshakes that have failed, for example because of a
	// bad certificate, too many handshakes at a time, or lost packets.
	HandshakesRefused uint64
	// Closed counts the connections to peers that have ended, by reason.
	Closed map[Reason]uint64
	// ForwardsOut and ForwardsIn are the numbers of forwarded requests that are in flight now, from
	// and to this node.
	ForwardsOut, ForwardsIn int
	// ReceiveBuffer is the size in bytes of the UDP receive buffer that the operating system has
	// granted, or 0 if that is not known.
	ReceiveBuffer int
	// Paths has the path to each connected peer, sorted by id.
	Paths []PathStats
}

// PeerStatus is what the transport knows of one peer.
type PeerStatus struct {
	ID   wire.NodeID
	Addr string
	// Connected means that the peer was heard from within Limits.Silence and reads what it is sent.
	Connected bool
	// Incarnation counts the peer's starts, and Generation identifies its data directory. The peer
	// sends both when it connects. They are 0 while it is not connected.
	Incarnation wire.Incarnation
	Generation  wire.Generation
	// LastError is why the last attempt to connect failed, nil while connected.
	LastError error
}

type laneCounters struct {
	sentFrames, receivedFrames, sentBytes, receivedBytes, dropped atomic.Uint64
}

func (c *laneCounters) sent(bytes int) {
	c.sentFrames.Add(1)
	c.sentBytes.Add(uint64(bytes))
}

func (c *laneCounters) received(bytes int) {
	c.receivedFrames.Add(1)
	c.receivedBytes.Add(uint64(bytes))
}

func (c *laneCounters) snapshot() LaneStats {
	return LaneStats{
		SentFrames: c.sentFrames.Load(), ReceivedFrames: c.receivedFrames.Load(),
		SentBytes: c.sentBytes.Load(), ReceivedBytes: c.receivedBytes.Load(),
		Dropped: c.dropped.Load(),
	}
}

// counters holds the live values from which Stats is made. Every field is safe for concurrent use.
type counters struct {
	lanes                                            [framing.NumLanes]laneCounters
	fenceRefused, fenceImplausible, authorityRefused atomic.Uint64
	refusalsReceived, resent, unreachable            atomic.Uint64
	connected, dials, dialsFailed, handshakesRefused atomic.Uint64
	forwardsOut, forwardsIn                          atomic.Int64
	closed                                           [numReasons]atomic.Uint64
}

// Stats returns the counters as they are now.
func (t *Transport) Stats() Stats {
	n := &t.counters
	s := Stats{
		Control:           n.lanes[framing.LaneControl].snapshot(),
		Append:            n.lanes[framing.LaneAppend].snapshot(),
		Forward:           n.lanes[framing.LaneForward].snapshot(),
		Snapshot:          n.lanes[framing.LaneSnapshot].snapshot(),
		FenceRefused:      n.fenceRefused.Load(),
		FenceImplausible:  n.fenceImplausible.Load(),
		AuthorityRefused:  n.authorityRefused.Load(),
		RefusalsHeard:     n.refusalsReceived.Load(),
		Resent:            n.resent.Load(),
		Unreachable:       n.unreachable.Load(),
		Connected:         n.connected.Load(),
		Dials:             n.dials.Load(),
		DialsFailed:       n.dialsFailed.Load(),
		HandshakesRefused: n.handshakesRefused.Load(),
		Closed:            map[Reason]uint64{},
		ForwardsOut:       int(n.forwardsOut.Load()),
		ForwardsIn:        int(n.forwardsIn.Load()),
		ReceiveBuffer:     int(t.receiveBuffer.Load()),
		Paths:             t.paths(),
	}
	for r := range n.closed {
		if v := n.closed[r].Load(); v != 0 {
			s.Closed[Reason(r)] = v
		}
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	s.Clients = len(t.clients)
	for stream := range t.streams {
		if stream.incoming {
			s.SnapshotsIn++
		} else {
			s.SnapshotsOut++
		}
	}
	s.Peers = len(*t.routes.Load())
	return s
}

const (
	// pathPeriod is the length of the periods in which a path is measured. The figures cover the
	// present period and the one before, so that they never rest on only a few packets.
	pathPeriod = 30 * time.Second
	// minPathReadings is the number of ticks before a path's length is judged. The first round
	// trips include the handshake's computing, at a time when the nodes are busy starting.
	minPathReadings = 50
	// minLongPath is the round trip up to which no path counts as long. QUIC may hold back an
	// acknowledgement for 25 ms, and does not subtract that from its shortest round trip.
	minLongPath = 30 * time.Millisecond
	// silenceRoundTrips is how many round trips must fit into Limits.Silence. advisedRoundTrips is
	// higher, so that the advice still holds if the next connection measures a little more.
	silenceRoundTrips = 10
	advisedRoundTrips = 12
)

// PathStats describes the network path to a connected peer, as QUIC measures it.
type PathStats struct {
	Peer wire.NodeID
	// RoundTrip is a moving average. It includes the time in queues, also in those of a busy node.
	RoundTrip time.Duration
	// Loss is the share of the packets to the peer that QUIC has found lost in the last 30 to 60
	// seconds, from 0 to 1. The path loses more, because lost acknowledgements are not counted.
	Loss float64
	// AdvisedSilence is 0, unless Limits.Silence is less than ten of the path's shortest round
	// trips. It is then a value that would be enough, in whole seconds.
	AdvisedSilence time.Duration
}

// pathMeter turns QUIC's statistics, which cover a connection's whole life, into recent ones. Its
// zero value is ready for use. It is safe for concurrent use.
type pathMeter struct {
	mu       sync.Mutex
	readings int
	// previous is zero during the first period.
	previous, present meteredPeriod
}

// meteredPeriod is what a pathMeter remembers of one pathPeriod.
type meteredPeriod struct {
	began clock
	// sentBefore and lostBefore are QUIC's counts of packets at the period's beginning.
	sentBefore, lostBefore uint64
	// shortest is the shortest round trip that was read in the period.
	shortest time.Duration
}

// record takes the reading of one tick.
func (m *pathMeter) record(now clock, s quic.ConnectionStats) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.readings++
	if m.present.began == never || now.since(m.present.began) >= pathPeriod {
		m.previous = m.present
		m.present = meteredPeriod{
			began:      now,
			sentBefore: s.PacketsSent,
			lostBefore: s.PacketsLost,
			shortest:   s.LatestRTT,
		}
	}
	m.present.shortest = min(m.present.shortest, s.LatestRTT)
}

// loss returns the value of PathStats.Loss.
func (m *pathMeter) loss(s quic.ConnectionStats) float64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	// The count of lost packets falls when one of them arrives after all.
	if s.PacketsLost <= m.previous.lostBefore || s.PacketsSent <= m.previous.sentBefore {
		return 0
	}
	lost := s.PacketsLost - m.previous.lostBefore
	sent := s.PacketsSent - m.previous.sentBefore
	return min(float64(lost)/float64(sent), 1)
}

// length returns the round trip that the path itself takes, or 0 if it is too early to tell. That
// is the shortest one, because load only ever adds to a round trip.
//
// A route can change under a connection, so only recent round trips count. But loopback has no
// route that could change: if all its round trips grow, the machine is overloaded.
func (m *pathMeter) length(s quic.ConnectionStats, peer net.Addr) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case m.readings < minPathReadings:
		return 0
	case m.previous.began == never || isLoopback(peer):
		return s.MinRTT
	}
	return min(m.previous.shortest, m.present.shortest)
}

func isLoopback(addr net.Addr) bool {
	udp, ok := addr.(*net.UDPAddr)
	return ok && udp.IP.IsLoopback()
}

// advisedSilence returns the value of PathStats.AdvisedSilence for a path of the given length.
func advisedSilence(length, silence time.Duration) time.Duration {
	if length <= minLongPath || silenceRoundTrips*length <= silence {
		return 0
	}
	enough := advisedRoundTrips * length
	return enough.Truncate(time.Second) + time.Second
}

// paths returns the value of Stats.Paths.
func (t *Transport) paths() (all []PathStats) {
	for _, c := range *t.routes.Load() {
		s := c.qc.ConnectionStats()
		length := c.path.length(s, c.qc.RemoteAddr())
		all = append(all, PathStats{
			Peer:           c.peer,
			RoundTrip:      s.SmoothedRTT,
			Loss:           c.path.loss(s),
			AdvisedSilence: advisedSilence(length, t.limits.Silence),
		})
	}
	slices.SortFunc(all, func(a, b PathStats) int { return cmp.Compare(a.Peer, b.Peer) })
	return all
}
