package quictransport

import (
	"errors"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"testing"
	"time"

	"golang.org/x/net/ipv4"

	"flotilla/internal/sys/udpsock"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/quictest"
	"flotilla/raft/wire"
)

// With real sockets, the kernel's report alone ends the connection to a killed peer, and no other.
func TestICMPRevealsPeerDeath(t *testing.T) {
	w := realNetwork(t)
	longTimeout := func(c *Config) { c.Limits.Silence = time.Hour }
	a := w.node(1, longTimeout)
	b := w.node(2, longTimeout)
	c := w.node(3, longTimeout)
	connectAll(t, a, b, c)
	b.Kill()
	a.rec.wait(t, "the death of node 2", func() bool {
		return slices.Contains(a.rec.peerEvents, peerNotification{2, wire.PeerDied})
	})
	mustSend(t, a, 3, wire.LaneControl, heartbeat(1, 3, 7))
	c.rec.waitContext(t, 1, 7)
	if n := a.rec.count(3, wire.PeerDown); n != 0 {
		t.Errorf("the connection to node 3 ended %d times", n)
	}
}

// A report neither fails nor loses the next write or read, and a write's own error still comes
// through.
func TestReportsDoNotDisturbTheSocket(t *testing.T) {
	t.Run("net", func(t *testing.T) { testReports(t, net.ListenPacket) })
	t.Run("udpsock", func(t *testing.T) { testReports(t, udpsock.Listen) })
}

func testReports(t *testing.T, listen func(network, addr string) (net.PacketConn, error)) {
	for name, addrs := range map[string][2]string{
		"IPv4":                     {"127.0.0.1:0", "127.0.0.1"},
		"IPv6":                     {"[::1]:0", "::1"},
		"IPv4 on a socket of both": {"[::]:0", "127.0.0.1"},
	} {
		t.Run(name, func(t *testing.T) {
			needs := func(err error) {
				t.Helper()
				testenv.Require(t, err == nil || name == "IPv4", "IPv6: %v", err)
				must(t, err)
			}
			conn, err := listen("udp", addrs[0])
			needs(err)
			defer conn.Close()

			_ = conn.SetDeadline(time.Now().Add(20 * time.Second))
			at := func(c net.PacketConn) netip.AddrPort {
				return netip.AddrPortFrom(netip.MustParseAddr(addrs[1]), c.LocalAddr().(*net.UDPAddr).AddrPort().Port())
			}
			other, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(at(conn)))
			needs(err)
			defer other.Close()

			// A connected socket refuses everybody else as a closed port does, and keeps other
			// tests from taking the port.
			closed, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(at(other)))
			must(t, err)
			defer closed.Close()

			var reported []netip.AddrPort
			s := withICMPErrors(conn, func(addr netip.AddrPort) { reported = append(reported, addr) }).(*icmpSocket)
			send := func(to netip.AddrPort, size int) error {
				_, _, err := s.WriteMsgUDP(make([]byte, size), nil, net.UDPAddrFromAddrPort(to))
				return err
			}
			for len(reported) < 2 { // the first report meets a write, the second a read
				must(t, errors.Join(send(at(closed), 1), send(at(conn), 1), send(at(closed), 1)))
				_, err := s.ReadBatch([]ipv4.Message{{Buffers: [][]byte{make([]byte, 8)}}}, 0)
				must(t, err)
			}
			if reported[0] != at(closed) {
				t.Errorf("reported %v, want %v", reported, at(closed))
			}
			if err := send(at(conn), 1<<16); !errors.Is(err, syscall.EMSGSIZE) {
				t.Errorf("a datagram that is too large: %v", err)
			}
		})
	}
}

// An embedder's wrapper must see all traffic, and its reads would fail if the socket inside got
// the option.
func TestWrappedSocketIsLeftAlone(t *testing.T) {
	wrapped := struct{ *net.UDPConn }{quictest.Loopback(t)}
	defer wrapped.Close()
	if got := withICMPErrors(wrapped, nil); got != net.PacketConn(wrapped) {
		t.Errorf("got a %T", got)
	}
}
