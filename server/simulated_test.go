package server

import (
	"context"
	"fmt"
	"testing"
	"time"

	"flotilla/client"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
	"flotilla/quictransport/quictest"
	"flotilla/raft/wire"
)

// newSimulatedCluster is newCluster for a synctest bubble. Node 1 leads group 1.
func newSimulatedCluster(t *testing.T, b *backend, n int, l limits) *fakeCluster {
	return newClusterOn(t, quictest.NewNetwork(time.Millisecond), b, n, l)
}

// newClusterOn is newSimulatedCluster on the network sim, which it closes when the test ends.
func newClusterOn(t *testing.T, sim *quictest.Network, b *backend, n int, l limits) *fakeCluster {
	testenv.EmptyPools()
	t.Cleanup(testenv.EmptyPools)
	c := &fakeCluster{
		backend: b,
		ca:      must[*pki.Authority](t)(pki.CreateCA("test")),
		sim:     sim,
	}
	t.Cleanup(c.sim.Close)
	b.mu.leaders[1] = 1
	for i := range n {
		c.start(t, wire.NodeID(i+1), fmt.Sprintf("127.0.0.%d:7400", i+1), l)
	}
	return c
}

func simulatedClient(i int) string { return fmt.Sprintf("127.0.1.%d:7400", i+1) }

// dialSimulated connects a client at the address simulatedClient(i).
func (c *fakeCluster) dialSimulated(t *testing.T, i int) (*client.Client, error) {
	cfg := client.Config{TLS: clientTLS(t, c.ca, "test"), Conn: c.sim.Listen(t, simulatedClient(i))}
	for _, n := range c.nodes {
		cfg.Endpoints = append(cfg.Endpoints, n.addr)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
	defer cancel()
	cl, err := client.Dial(ctx, cfg)
	if err == nil {
		t.Cleanup(func() { _ = cl.Close() })
	}
	return cl, err
}
