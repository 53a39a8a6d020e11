package etcdtest

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"runtime"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"flotilla"
	"flotilla/client"
	"flotilla/internal/testutil/simtcp"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport/pki"
	"flotilla/quictransport/quictest"
)

// anyPort asks for a new port on loopback.
const anyPort = "127.0.0.1:0"

// network is what a cluster and its clients run on.
type network interface {
	// ListenUDP opens the socket of a node or a client. An empty addr asks for a new port. Any
	// goroutine may call it.
	ListenUDP(t testing.TB, addr string) net.PacketConn
	// Listen and Dial open TCP sockets.
	Listen(addr string) (net.Listener, error)
	Dial(ctx context.Context, addr string) (net.Conn, error)
}

// loopback has real sockets.
type loopback struct{}

func (loopback) ListenUDP(t testing.TB, addr string) net.PacketConn {
	if addr != "" {
		return nil // the host binds its address itself
	}
	return quictest.Loopback(t)
}

func (loopback) Listen(addr string) (net.Listener, error) { return net.Listen("tcp", addr) }

func (loopback) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", addr)
}

const (
	// Clients are nearer to their node than the nodes to each other, so that a client's next
	// request can overtake replication.
	clientDelay = 100 * time.Microsecond
	peerDelay   = time.Millisecond
	// linger is how long the end of a test waits for goroutines that only sleep, such as those with
	// which net/http and gRPC delay the closing of a connection. The simulated clock stops when the
	// test ends, so they would otherwise never wake, and count as leaked.
	linger = 10 * time.Second
)

// simulated has sockets in memory. It is for tests that run in a bubble of package
// testing/synctest, which has a simulated clock and must end with all its goroutines.
type simulated struct {
	*simtcp.Network
	udp     *quictest.Network
	sockets atomic.Int32
	// poolsEmptied says that NativeConfig has emptied the sync.Pools for this bubble.
	poolsEmptied bool
}

func newSimulated(t testing.TB) *simulated {
	s := &simulated{Network: simtcp.NewNetwork(clientDelay), udp: quictest.NewNetwork(peerDelay)}
	t.Cleanup(func() {
		s.udp.Close()
		_ = syncutil.Sleep(context.Background(), linger)
	})
	return s
}

func (s *simulated) ListenUDP(t testing.TB, addr string) net.PacketConn {
	return s.udp.Listen(t, cmp.Or(addr, fmt.Sprint("127.0.0.1:", quictest.FirstPort+s.sockets.Add(1))))
}

// Listen opens one more TCP port on the cluster's network. The caller closes it.
func (c *Cluster) Listen() net.Listener {
	c.t.Helper()
	return c.listen("")
}

// listen opens addr, or a new port if addr is empty.
func (c *Cluster) listen(addr string) net.Listener {
	c.t.Helper()
	l, err := c.network.Listen(cmp.Or(addr, anyPort))
	c.check(err)
	return l
}

// DialTCP connects to a port on the cluster's network. It fits grpc.WithContextDialer, and any
// goroutine may call it.
func (c *Cluster) DialTCP(ctx context.Context, addr string) (net.Conn, error) {
	return c.network.Dial(ctx, addr)
}

// NativeConfig returns the configuration of a client of the native protocol at a running node. The
// cluster needs Options.Complete, which gives its nodes the native server. The configuration has a
// new socket on the cluster's network, which the client closes.
func (c *Cluster) NativeConfig(id flotilla.NodeID, rights pki.Rights) client.Config {
	// Package client keeps channels in a sync.Pool, and a channel must neither enter nor leave a
	// bubble. Two garbage collections empty every pool.
	if s, ok := c.network.(*simulated); ok && !s.poolsEmptied {
		s.poolsEmptied = true
		emptyPools := func() {
			runtime.GC()
			runtime.GC()
		}
		emptyPools()
		c.t.Cleanup(emptyPools)
	}

	conf := c.ClientTLS(rights)
	conf.ServerName = Domain
	return client.Config{
		Endpoints: []string{c.peers[id]},
		TLS:       conf,
		Conn:      c.network.ListenUDP(c.t, ""),
	}
}

// Client returns a native client with all rights, whose endpoints are the running nodes. The
// cluster needs Options.Complete. The client ends with the test.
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

// Partition cuts some nodes of a simulated cluster off from the others, but not from each other,
// from clients or from nodes that join later. heal ends all partitions.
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
