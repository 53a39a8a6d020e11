package etcdtest

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"flotilla"
	"flotilla/client"
	"flotilla/internal/sys/ports"
	"flotilla/internal/testutil/simtcp"
	"flotilla/internal/testutil/testenv"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport/pki"
	"flotilla/quictransport/quictest"
)

// network provides the sockets of a test cluster and its clients. Nodes talk to each other, and to
// clients of flotilla's native protocol, over UDP. Clients of etcd's API use TCP. There are two
// implementations: loopback has real sockets, and simulated has sockets in memory.
type network interface {
	// ListenUDP opens the socket of a node or a client. An empty addr asks for a new port. It may
	// return nil for a given addr, and the node then opens that address itself. Any goroutine may
	// call it.
	ListenUDP(t testing.TB, addr string) net.PacketConn
	// ListenTCP opens addr, or a new port if addr is empty.
	ListenTCP(t testing.TB, addr string) (net.Listener, error)
	// Dial connects to a TCP port.
	Dial(ctx context.Context, addr string) (net.Conn, error)
}

// loopback is the network of real sockets on the loopback interface.
type loopback struct{}

func (loopback) ListenUDP(t testing.TB, addr string) net.PacketConn {
	if addr != "" {
		return nil // the host binds its address itself
	}
	return quictest.Loopback(t)
}

// ListenTCP claims a new port until t ends, so that it is still free when its node restarts.
func (loopback) ListenTCP(t testing.TB, addr string) (net.Listener, error) {
	if addr != "" {
		return net.Listen("tcp", addr)
	}
	claim, listener, err := ports.ListenFree(quictest.FirstPort, quictest.LastPort)
	if err != nil {
		return nil, err
	}
	t.Cleanup(func() { _ = claim.Close() })
	return listener, nil
}

func (loopback) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", addr)
}

const (
	// clientDelay and peerDelay are the latencies of the simulated network. Clients are nearer to
	// their node than the nodes are to each other, so that a client's next request can overtake the
	// replication of its last.
	clientDelay = 100 * time.Microsecond
	peerDelay   = time.Millisecond
	// linger is how long the end of a test waits for goroutines that only sleep, such as those with
	// which net/http and gRPC delay the closing of a connection. The simulated clock stops when the
	// test ends, so they would otherwise never wake, and count as leaked.
	linger = 10 * time.Second
)

// simulated is a network in memory. It is for tests that run in a "bubble" of package
// testing/synctest. A bubble has a simulated clock, and all its goroutines must have ended when the
// test ends.
type simulated struct {
	*simtcp.Network
	udp     *quictest.Network
	sockets atomic.Int32
	// poolsEmptied is true once NativeConfig has emptied the sync.Pools for this bubble.
	poolsEmptied bool
}

func newSimulated(t testing.TB, roundTrip time.Duration) *simulated {
	delay := cmp.Or(roundTrip/2, peerDelay)
	s := &simulated{Network: simtcp.NewNetwork(clientDelay), udp: quictest.NewNetwork(delay)}
	t.Cleanup(func() {
		s.udp.Close()
		_ = syncutil.Sleep(context.Background(), linger)
	})
	return s
}

func (s *simulated) ListenUDP(t testing.TB, addr string) net.PacketConn {
	return s.udp.Listen(t, cmp.Or(addr, fmt.Sprint("127.0.0.1:", quictest.FirstPort+s.sockets.Add(1))))
}

func (s *simulated) ListenTCP(_ testing.TB, addr string) (net.Listener, error) {
	return s.Listen(cmp.Or(addr, "127.0.0.1:0"))
}

// Listen opens one more TCP port on the cluster's network. The caller closes it.
func (c *Cluster) Listen() net.Listener {
	c.t.Helper()
	return c.listen("")
}

// listen opens addr, or a new port if addr is empty.
func (c *Cluster) listen(addr string) net.Listener {
	c.t.Helper()
	l, err := c.network.ListenTCP(c.t, addr)
	c.check(err)
	return l
}

// DialTCP connects to a port on the cluster's network. It can be passed to grpc.WithContextDialer,
// and any goroutine may call it.
func (c *Cluster) DialTCP(ctx context.Context, addr string) (net.Conn, error) {
	return c.network.Dial(ctx, addr)
}

// NativeConfig returns the configuration for a client of flotilla's native protocol, which connects
// to the running node id and has the given rights. The cluster must have been started with
// Options.Complete, so that its nodes serve that protocol. The configuration has a new socket on
// the cluster's network, which the client closes.
func (c *Cluster) NativeConfig(id flotilla.NodeID, rights pki.Rights) client.Config {
	if s, ok := c.network.(*simulated); ok && !s.poolsEmptied {
		s.poolsEmptied = true
		testenv.EmptyPools()
		c.t.Cleanup(testenv.EmptyPools)
	}

	conf := c.ClientTLS(rights)
	conf.ServerName = Domain
	return client.Config{
		Endpoints: []string{c.peers[id]},
		TLS:       conf,
		Conn:      c.network.ListenUDP(c.t, ""),
	}
}

// Client returns a client of the native protocol with all rights, whose endpoints are the running
// nodes. The cluster must have been started with Options.Complete. The client is closed when the
// test ends.
func (c *Cluster) Client() *client.Client {
	c.t.Helper()
	cfg := c.NativeConfig(0, pki.AllRights())
	cfg.Endpoints = c.runningPeers()
	ctx, cancel := context.WithTimeout(c.t.Context(), timeout)
	defer cancel()
	native, err := client.Dial(ctx, cfg)
	c.check(err)
	c.t.Cleanup(func() { _ = native.Close() })
	return native
}

// HTTPClient returns a client on the cluster's network. conf is for https, and may be nil. Like
// curl, the client offers HTTP/1.1 and HTTP/2.
func (c *Cluster) HTTPClient(conf *tls.Config) *http.Client {
	transport := &http.Transport{
		TLSClientConfig: conf.Clone(), ForceAttemptHTTP2: true,
		DialContext: func(ctx context.Context, _, addr string) (net.Conn, error) {
			return c.DialTCP(ctx, addr)
		},
	}
	c.t.Cleanup(transport.CloseIdleConnections)
	return &http.Client{Transport: transport}
}

// Isolate cuts a node of a simulated cluster off from its peers. Its clients still reach it.
func (c *Cluster) Isolate(id flotilla.NodeID) (heal func()) { return c.Partition(id) }

// Partition cuts the nodes in side off from the other nodes of a simulated cluster. They still
// reach each other, their clients, and nodes that join later. The returned function ends all
// partitions, not only this one.
func (c *Cluster) Partition(side ...flotilla.NodeID) (heal func()) {
	udp := c.network.(*simulated).udp
	for _, id := range side {
		for other, addr := range c.peers {
			if !slices.Contains(side, other) {
				udp.Cut(c.peers[id], addr)
			}
		}
	}
	return udp.Heal
}

// CutPath cuts two nodes of a simulated cluster off from each other, and from no other node. The
// returned function ends all cuts.
func (c *Cluster) CutPath(a, b flotilla.NodeID) (heal func()) {
	udp := c.network.(*simulated).udp
	udp.Cut(c.peers[a], c.peers[b])
	return udp.Heal
}
