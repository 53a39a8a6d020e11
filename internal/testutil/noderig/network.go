package noderig

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"flotilla/internal/sys/ports"
	"flotilla/internal/testutil/simtcp"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport/quictest"
)

const (
	// PeerDelay is the usual latency between simulated nodes.
	PeerDelay = time.Millisecond
	// tcpDelay is shorter, so that a client's next request can overtake the replication of its
	// last.
	tcpDelay = 100 * time.Microsecond
	// linger is how long the end of a test waits for goroutines that only sleep, such as those with
	// which net/http and gRPC delay the closing of a connection. The simulated clock stops when the
	// test ends, so they would otherwise never wake, and count as leaked.
	linger = 10 * time.Second
)

// Network provides the sockets of clusters and their clients, on loopback or in memory. Nodes and
// native clients use UDP, and clients of etcd's API use TCP. Any goroutine may open sockets.
type Network struct {
	// Network injects faults into the simulated datagrams. It and tcp are nil on loopback.
	*quictest.Network
	tcp *simtcp.Network

	t testing.TB
	// reserved maps an address from reserve to its socket, until ListenUDP hands that out.
	reserved sync.Map
	// clusters and sockets count the simulated clusters and ports, to give each its own address.
	clusters, sockets atomic.Int32
	usesTCP           atomic.Bool
}

// Loopback returns the network of real sockets on the loopback interface.
func Loopback(t testing.TB) *Network { return &Network{t: t} }

// Simulate returns a network in memory, on which a datagram takes delay to arrive. It ends with the
// test. Inside a testing/synctest bubble, pass the bubble's t.
func Simulate(t testing.TB, delay time.Duration) *Network {
	n := &Network{Network: quictest.NewNetwork(delay), tcp: simtcp.NewNetwork(tcpDelay), t: t}
	t.Cleanup(func() {
		n.Close()
		if n.usesTCP.Load() {
			_ = syncutil.Sleep(context.Background(), linger)
		}
	})
	return n
}

// IsSimulated reports whether the network is in memory.
func (n *Network) IsSimulated() bool { return n.Network != nil }

// NewSocket opens a UDP socket on a free port of 127.0.0.1. The caller closes it.
func (n *Network) NewSocket() net.PacketConn {
	if !n.IsSimulated() {
		return quictest.Loopback(n.t)
	}
	// The recorded nodes of integration/released have ports above quictest.LastPort.
	return n.Listen(n.t, fmt.Sprint("127.0.0.1:", quictest.FirstPort+n.sockets.Add(1)))
}

// reserve returns the address of a new socket, which stays open for the first ListenUDP.
func (n *Network) reserve() string {
	socket := n.NewSocket()
	addr := socket.LocalAddr().String()
	n.reserved.Store(addr, socket)
	n.t.Cleanup(func() {
		if _, unused := n.reserved.LoadAndDelete(addr); unused {
			_ = socket.Close()
		}
	})
	return addr
}

// ListenUDP returns the value of Config.Conn for a node that listens on addr. On loopback that may
// be nil, and the node then binds the address itself.
func (n *Network) ListenUDP(addr string) net.PacketConn {
	if socket, ok := n.reserved.LoadAndDelete(addr); ok {
		return socket.(net.PacketConn)
	}
	if n.IsSimulated() {
		return n.Listen(n.t, addr)
	}
	return nil
}

// ListenTCP opens addr, or a free port if addr is empty. No other test gets that port, so it is
// still free when its node restarts.
func (n *Network) ListenTCP(addr string) (net.Listener, error) {
	if n.IsSimulated() {
		n.usesTCP.Store(true)
		return n.tcp.Listen(cmp.Or(addr, "127.0.0.1:0"))
	}
	if addr != "" {
		return net.Listen("tcp", addr)
	}
	claim, listener, err := ports.ListenFree(quictest.FirstPort, quictest.LastPort)
	if err != nil {
		return nil, err
	}
	n.t.Cleanup(func() { _ = claim.Close() })
	return listener, nil
}

// DialTCP connects to a TCP port.
func (n *Network) DialTCP(ctx context.Context, addr string) (net.Conn, error) {
	if n.IsSimulated() {
		return n.tcp.Dial(ctx, addr)
	}
	return new(net.Dialer).DialContext(ctx, "tcp", addr)
}
