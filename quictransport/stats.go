package quictransport

import (
	"sync/atomic"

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
	// These count incoming frames that were refused for the sender's epoch. For FenceRefused that
	// epoch was older than this node's, and for FenceImplausible it was too far ahead to be
	// believed. AuthorityRefused counts forwarded requests whose sender had not applied the current
	// epoch yet.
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
	// BrokenPaths has the peers that run, but that the network keeps from connecting, sorted by id.
	BrokenPaths []BrokenPath
	// Detours has the connected peers that a third node links with this one, or has had to
	// within the last few seconds, sorted by id.
	Detours   []Detour
	Envelopes EnvelopeStats
	// SocketErrors counts the errors of the socket that have ended no connection, by their texts.
	SocketErrors map[string]uint64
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
		Detours:           t.detoursInUse(),
		Envelopes:         EnvelopeStats(t.detours.Counts()),
		SocketErrors:      t.socketErrors.counts(),
	}
	for r := range n.closed {
		if v := n.closed[r].Load(); v != 0 {
			s.Closed[Reason(r)] = v
		}
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	s.Clients = len(t.clients)
	s.BrokenPaths = t.brokenPathsLocked()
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
