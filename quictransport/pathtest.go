package quictransport

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"net"
	"slices"
	"time"

	"flotilla/internal/sys/quicsock"
	"flotilla/raft/wire"
)

// A handshake that times out looks the same whether the peer is down or the network is at fault. So
// after a failed dial, each further one comes with two path tests: a small datagram and one of full
// size. They say which of the peer's own tests have arrived. Nobody answers them.
//
// The tests are not part of QUIC, and anybody who knows the cluster's id can forge them. So they
// only explain why a peer is not connected, and no connection or group acts on them. Releases up
// to 0.6 ignore them.

// PathFault says how the network keeps two running nodes from connecting.
type PathFault uint8

const (
	// PathOneWay means that the peer's packets arrive, but this node's do not reach the peer.
	PathOneWay PathFault = iota + 1
	// PathTooNarrow means that small packets arrive in both directions, but full ones do not.
	PathTooNarrow
)

// String describes the fault from this node's side.
func (f PathFault) String() string {
	switch f {
	case PathOneWay:
		return "its packets arrive here, but those of this node do not reach it"
	case PathTooNarrow:
		return "the path carries only small packets: its MTU must be at least 1228 for IPv4, and 1248 for IPv6"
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
	// arrived is when the peer's last test of each size came, and confirmed when one last said that
	// this node's have arrived.
	arrived, confirmed [testSizes]time.Time
	sent               time.Time
	// Tests have been sent and have arrived without a break since began.
	began time.Time
}

// clueLifetime is how long a test counts. It covers three dials of the node that dials less often.
func (t *Transport) clueLifetime() time.Duration {
	return 3 * (t.limits.Dial + t.limits.BackoffMax + higherIDDialDelay)
}

func (t *Transport) isRecent(clue time.Time) bool { return time.Since(clue) <= t.clueLifetime() }

// sendPathTests sends both tests to an address of the peer, if the last dial has failed.
func (p *peer) sendPathTests(to *net.UDPAddr) {
	t := p.t
	test := pathTest{Magic: pathTestMagic, Cluster: t.cfg.Cluster, From: t.cfg.Self, To: p.id}
	t.mu.Lock()
	isDue := p.lastErr != nil
	if isDue {
		p.noteTestLocked(&p.clues.sent)
	}
	for size, at := range p.clues.arrived {
		test.Heard[size] = t.isRecent(at)
	}
	t.mu.Unlock()
	if !isDue {
		return
	}

	large := make([]byte, quicsock.PacketBytes)
	n, _ := binary.Encode(large, binary.BigEndian, test) // the buffer is large enough
	// A test that cannot be sent has shown what it should.
	_, _ = t.qt.WriteTo(large[:n], to)
	_, _ = t.qt.WriteTo(large, to)
}

// noteTestLocked sets clue, which is the time of the last test in one direction, to now.
func (p *peer) noteTestLocked(clue *time.Time) {
	if !p.t.isRecent(*clue) {
		p.clues.began = time.Now()
	}
	*clue = time.Now()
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
	p.noteTestLocked(&p.clues.arrived[smallTest]) // a path that carries large ones carries both
	if isLarge {
		p.clues.arrived[largeTest] = time.Now()
	}
	for size, heard := range test.Heard {
		if heard {
			p.clues.confirmed[size] = time.Now()
		}
	}
}

// pathFaultLocked returns what the tests show, or 0. A missing test counts only after both nodes
// have been sending theirs for a whole clueLifetime.
func (p *peer) pathFaultLocked() PathFault {
	t, clues := p.t, &p.clues
	bothTest := t.isRecent(clues.sent) && t.isRecent(clues.arrived[smallTest]) && !t.isRecent(clues.began)
	switch {
	case p.conn != nil || !bothTest:
		return 0
	case !t.isRecent(clues.confirmed[smallTest]):
		return PathOneWay
	case !t.isRecent(clues.confirmed[largeTest]) || !t.isRecent(clues.arrived[largeTest]):
		return PathTooNarrow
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
