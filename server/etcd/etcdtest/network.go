package etcdtest

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"

	"flotilla"
	"flotilla/client"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
)

// Listen opens one more TCP port on the cluster's network. The caller closes it.
func (c *Cluster) Listen() net.Listener {
	c.t.Helper()
	return c.listen("")
}

// listen opens addr, or a new port if addr is empty.
func (c *Cluster) listen(addr string) net.Listener {
	c.t.Helper()
	l, err := c.rig.Net.ListenTCP(addr)
	c.check(err)
	return l
}

// DialTCP connects to a port on the cluster's network. It can be passed to grpc.WithContextDialer,
// and any goroutine may call it.
func (c *Cluster) DialTCP(ctx context.Context, addr string) (net.Conn, error) {
	return c.rig.Net.DialTCP(ctx, addr)
}

// NativeConfig returns the configuration for a client of flotilla's native protocol, which connects
// to the running node id and has the given rights. The cluster must have been started with
// Options.Complete, so that its nodes serve that protocol. The configuration has a new socket on
// the cluster's network, which the client closes.
func (c *Cluster) NativeConfig(id flotilla.NodeID, rights pki.Rights) client.Config {
	if c.rig.Net.IsSimulated() && !*c.poolsEmptied {
		*c.poolsEmptied = true
		testenv.EmptyPools()
		c.t.Cleanup(testenv.EmptyPools)
	}

	conf := c.ClientTLS(rights)
	conf.ServerName = Domain
	return client.Config{
		Endpoints: c.rig.AddrsOf(id),
		TLS:       conf,
		Conn:      c.rig.Net.NewSocket(),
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
	c.rig.Partition(side...)
	return c.rig.Net.Heal
}

// CutPath cuts two nodes of a simulated cluster off from each other, and from no other node. The
// returned function ends all cuts.
func (c *Cluster) CutPath(a, b flotilla.NodeID) (heal func()) {
	c.rig.Cut(a, b)
	return c.rig.Net.Heal
}
