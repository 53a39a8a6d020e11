package quictransport

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"math/bits"
	"net"
	"slices"
	"time"

	"flotilla/internal/sys/quicsock"
	"flotilla/raft/wire"
)

// A handshake that times out looks the same whether the peer is down or the network is at fault. So
// after a failed dial, each further one comes with path tests: pairs of a small datagram and one of
// full size. They say which of the peer's own tests have arrived. Nobody answers them.
//
// Random loss can take any few tests. So the pairs are numbered, and a fault is named only once
// chance can hardly explain the tests that are missing.
//
// The tests are not part of QUIC, and anybody who knows the cluster's id can forge them. So they
// only explain why a peer is not connected, and no connection or group acts on them.

const (
	// pairsPerDial is how many pairs come with a dial while those of the peer arrive. A peer that
	// may be dead gets one.
	pairsPerDial = 4
	// minPairs is how many pairs of the peer a verdict needs. The chance that random loss takes
	// the large test of each, and leaves the small one, is at most one in 2^16.
	minPairs = 16
	// minUnconfirmed is how many of this node's pairs must go unheard before the path counts as
	// one-way. The peer's own tests must have arrived well, and be at least minOneWayPairs.
	minUnconfirmed = 16
	minOneWayPairs = 4
	// pairWindow is the number of the peer's latest pairs that are remembered.
	pairWindow = 64
)

// PathFault says how the network keeps two running nodes from connecting.
type PathFault uint8

const (
	// PathOneWay means that the peer's packets arrive, but this node's do not reach the peer.
	PathOneWay PathFault = iota + 1
	// PathTooNarrow means that small packets arrive in both directions, but full ones do not.
	PathTooNarrow
	// PathLossy means that packets of both sizes arrive from the peer, and that many do not.
	PathLossy
)

// String describes the fault from this node's side.
func (f PathFault) String() string {
	switch f {
	case PathOneWay:
		return "its packets arrive here, but this node's packets do not reach it"
	case PathTooNarrow:
		return "the path carries only small packets: its MTU must be at least 1228 for IPv4, and 1248 for IPv6"
	case PathLossy:
		return "the path loses many of its packets, whatever their size"
	}
	return fmt.Sprintf("path fault %d", uint8(f))
}

// BrokenPath names a peer that runs, and the fault that keeps it from connecting.
type BrokenPath struct {
	Peer  wire.NodeID
	Fault PathFault
}

// pathTestMagic begins with two bits of 0, which no packet of QUIC does.
var pathTestMagic = [4]byte{0, 'F', 'L', 'T'}

// pathTest is the datagram, in big-endian order. Zeros fill up the large one.
type pathTest struct {
	Magic    [4]byte
	Cluster  wire.ClusterID
	From, To wire.NodeID
	// Heard says whether the sender has lately got a small and a large test from the receiver.
	Heard [testSizes]bool
	// Pair counts from 1. IsNarrow says that the sender finds the path to itself too narrow.
	Pair     uint32
	IsNarrow bool
}

// These are the indexes of the two sizes.
const (
	smallTest = iota
	largeTest
	testSizes
)

// pathClues is what a node knows of the tests between itself and one peer. The transport's mutex
// guards it.
type pathClues struct {
	// arrived is when the peer's last test of each size came, and sent when this node's last left.
	arrived [testSizes]time.Time
	sent    time.Time
	// confirmed is when the peer last said that it hears this node, and narrow when it last said
	// that it gets only the small tests.
	confirmed, narrow time.Time
	// pairs is the number of this node's last pair. unconfirmed counts those that were sent while
	// the peer's tests arrived, and said that it hears nothing.
	pairs       uint32
	unconfirmed int
	window      testWindow
}

// testWindow says which of the peer's latest tests have arrived.
type testWindow struct {
	// The lowest bit of each size stands for the pair newest. span is the number of bits that
	// count.
	arrived [testSizes]uint64
	newest  uint32
	span    int
}

// record notes a test. pair is 0 if it has no number, and then no gap can be seen.
func (w *testWindow) record(pair uint32, size int) {
	if pair == 0 && (size == smallTest || w.span == 0) {
		pair = w.newest + 1
	} else if pair == 0 {
		pair = w.newest
	}
	ahead := int64(pair) - int64(w.newest)
	if w.span == 0 || ahead >= pairWindow || -ahead >= int64(w.span) {
		// The tests begin, or the peer has restarted.
		*w, ahead = testWindow{newest: pair, span: 1}, 0
	}
	if ahead > 0 {
		w.arrived[smallTest] <<= ahead
		w.arrived[largeTest] <<= ahead
		w.newest, w.span, ahead = pair, min(w.span+int(ahead), pairWindow), 0
	}
	w.arrived[size] |= 1 << -ahead
}

func (w *testWindow) count(size int) int { return bits.OnesCount64(w.arrived[size]) }

func (w *testWindow) isNarrow() bool {
	return w.count(smallTest) >= minPairs && w.count(largeTest) == 0
}

// hasGaps reports whether over a quarter of the small tests are missing.
func (w *testWindow) hasGaps() bool { return 4*w.count(smallTest) < 3*w.span }

// clueLifetime is how long a test counts. It covers three dials of the node that dials less often.
func (t *Transport) clueLifetime() time.Duration {
	return 3 * (t.limits.Dial + t.limits.BackoffMax + higherIDDialDelay)
}

func (t *Transport) isRecent(clue time.Time) bool { return time.Since(clue) <= t.clueLifetime() }

// sendPathTests sends tests to an address of the peer, if the last dial has failed.
func (p *peer) sendPathTests(to *net.UDPAddr) {
	large := make([]byte, quicsock.PacketBytes)
	for _, test := range p.nextPathTests() {
		n, _ := binary.Encode(large, binary.BigEndian, test) // the buffer is large enough
		// A test that cannot be sent has shown what it should.
		_, _ = p.t.qt.WriteTo(large[:n], to)
		_, _ = p.t.qt.WriteTo(large, to)
	}
}

// nextPathTests returns one test for each pair that is due.
func (p *peer) nextPathTests() (tests []pathTest) {
	t, clues := p.t, &p.clues
	t.mu.Lock()
	defer t.mu.Unlock()
	if p.lastErr == nil {
		return nil
	}

	test := pathTest{Magic: pathTestMagic, Cluster: t.cfg.Cluster, From: t.cfg.Self, To: p.id}
	for size, at := range clues.arrived {
		test.Heard[size] = t.isRecent(at)
	}
	pairs := 1
	if test.Heard[smallTest] {
		pairs, test.IsNarrow = pairsPerDial, clues.window.isNarrow()
		clues.unconfirmed += pairs
	}
	for range pairs {
		clues.pairs++
		test.Pair = clues.pairs
		tests = append(tests, test)
	}
	clues.sent = time.Now()
	return tests
}

// readPathTests is the goroutine that receives the tests of all peers.
func (t *Transport) readPathTests() {
	datagram := make([]byte, quicsock.PacketBytes)
	for {
		n, _, err := t.qt.ReadNonQUICPacket(t.ctx, datagram)
		if err != nil {
			return // the transport has closed
		}
		var test pathTest
		_, err = binary.Decode(datagram[:n], binary.BigEndian, &test)
		if err == nil && test.Magic == pathTestMagic && test.Cluster == t.cfg.Cluster && test.To == t.cfg.Self {
			t.recordPathTest(test, n == quicsock.PacketBytes)
		}
	}
}

func (t *Transport) recordPathTest(test pathTest, isLarge bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.peers[test.From]
	if p == nil {
		return
	}
	clues, size := &p.clues, smallTest
	if !t.isRecent(clues.arrived[smallTest]) {
		clues.window, clues.unconfirmed = testWindow{}, 0
	}
	clues.arrived[smallTest] = time.Now() // a path that carries large ones carries both
	if isLarge {
		size, clues.arrived[largeTest] = largeTest, time.Now()
	}
	clues.window.record(test.Pair, size)
	if test.Heard[smallTest] {
		clues.confirmed, clues.unconfirmed = time.Now(), 0
	}
	if test.IsNarrow {
		clues.narrow = time.Now()
	}
}

// pathFaultLocked returns what the tests show, or 0.
func (p *peer) pathFaultLocked() PathFault {
	t, clues, window := p.t, &p.clues, &p.clues.window
	isUnheard := !t.isRecent(clues.confirmed) && clues.unconfirmed >= minUnconfirmed
	switch {
	case p.conn != nil || !t.isRecent(clues.sent) || !t.isRecent(clues.arrived[smallTest]):
		return 0
	case isUnheard && window.span >= minOneWayPairs && !window.hasGaps():
		return PathOneWay
	case window.isNarrow() || t.isRecent(clues.narrow):
		return PathTooNarrow
	case window.span >= minPairs && window.hasGaps() && window.count(largeTest) > 0:
		return PathLossy
	}
	return 0
}

// brokenPathsLocked returns the value of Stats.BrokenPaths.
func (t *Transport) brokenPathsLocked() (all []BrokenPath) {
	for id, p := range t.peers {
		if fault := p.pathFaultLocked(); fault != 0 {
			all = append(all, BrokenPath{id, fault})
		}
	}
	slices.SortFunc(all, func(a, b BrokenPath) int { return cmp.Compare(a.Peer, b.Peer) })
	return all
}
