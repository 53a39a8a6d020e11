package quictransport

import (
	"cmp"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/quic-go/quic-go"

	"flotilla/raft/wire"
)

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
	// heavyLoss is the share of lost packets from which a path counts as bad, once it rests on
	// minLossPackets. A sender that fills a healthy path loses far less.
	heavyLoss      = 0.05
	minLossPackets = 200
)

// PathStats describes the network path to a connected peer, as QUIC measures it.
type PathStats struct {
	Peer wire.NodeID
	// RoundTrip is a moving average. It includes the time in queues, also in those of a busy node.
	RoundTrip time.Duration
	// Shortest is the shortest recent round trip, which is that of the path without its queues.
	Shortest time.Duration
	// Loss is the share of the packets to the peer that QUIC has found lost in the last 30 to 60
	// seconds, from 0 to 1. The path loses more, because lost acknowledgements are not counted.
	Loss float64
	// AdvisedSilence is 0, unless Limits.Silence is less than ten of the path's shortest round
	// trips. It is then a value that would be enough, in whole seconds.
	AdvisedSilence time.Duration
	// HeavyLoss says that Loss is at least 5 %, and rests on enough packets to be believed.
	HeavyLoss bool
	// Carriers is the number of further connections over which this node sends the peer large
	// values. They open only on a long path that loses packets.
	Carriers int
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

// hasHeavyLoss returns the value of PathStats.HeavyLoss.
func (m *pathMeter) hasHeavyLoss(s quic.ConnectionStats) bool {
	loss := m.loss(s)
	m.mu.Lock()
	defer m.mu.Unlock()
	return loss >= heavyLoss && s.PacketsSent-m.previous.sentBefore >= minLossPackets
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

// isPathLong reports whether the path to the peer has been long from the start, or has become so.
func (c *conn) isPathLong(s quic.ConnectionStats) bool {
	return s.MinRTT >= longRoundTrip || c.path.length(s, c.qc.RemoteAddr()) > minLongPath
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
		s := c.withCarriers(c.qc.ConnectionStats())
		length := c.path.length(s, c.qc.RemoteAddr())
		carriers, _ := c.carriers.sender.Count()
		all = append(all, PathStats{
			Peer:           c.peer,
			RoundTrip:      s.SmoothedRTT,
			Shortest:       cmp.Or(length, s.MinRTT),
			Loss:           c.path.loss(s),
			AdvisedSilence: advisedSilence(length, t.limits.Silence),
			HeavyLoss:      c.path.hasHeavyLoss(s),
			Carriers:       carriers,
		})
	}
	slices.SortFunc(all, func(a, b PathStats) int { return cmp.Compare(a.Peer, b.Peer) })
	return all
}
