package library_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"flotilla"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/testutil/testenv"
	"flotilla/kv"
	"flotilla/quictransport/pki"
	"flotilla/server"
)

// A Service closes its host before its server, and so refuses or cuts off native writes. The client
// repeats them elsewhere under its session. Each PutIf succeeds only if the last one counted once.
func TestRollingRestartFailsNoNativeWrite(t *testing.T) {
	testenv.EmptyPools()
	defer testenv.EmptyPools()

	simulated(t, 5, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) {
			cfg.NewMachine = func(flotilla.GroupID) flotilla.StateMachine { return kv.New() }
		}
		services := map[flotilla.NodeID]*server.Service{}
		start := func(id flotilla.NodeID) {
			s, err := server.Open(t.Context(), c.config(id), server.Config{})
			check(t, err)
			services[id], c.hosts[id] = s, s.Host
		}
		defer func() {
			for _, s := range services {
				check(t, s.Kill())
			}
		}()
		for id := range c.Addrs {
			start(id)
		}
		for id := range c.Addrs {
			c.awaitReady(id)
		}

		cl := c.dialNative()
		defer cl.Close()
		var writers sync.WaitGroup
		defer writers.Wait()
		var done atomic.Bool
		defer done.Store(true)
		for i := range 4 {
			writers.Go(func() {
				var last client.Result
				for ; !done.Load(); time.Sleep(20 * time.Millisecond) {
					ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
					var err error
					last, err = cl.PutIf(ctx, fmt.Append(nil, "key", i), nil, last.Revision)
					cancel()
					if err != nil {
						t.Errorf("writer %d: %v", i, err)
						return
					}
				}
			})
		}

		for id := range c.Addrs {
			time.Sleep(500 * time.Millisecond)
			check(t, services[id].Close(t.Context()))
			start(id)
			c.awaitReady(id)
		}
	})
}

// dialNative returns a client of package client that knows all nodes of a simulated cluster.
func (c *testCluster) dialNative() *client.Client {
	c.t.Helper()
	bundle, err := c.CA.IssueClient("test", time.Hour)
	check(c.t, err)
	credentials, err := bundle.Credentials()
	check(c.t, err)
	cfg := client.Config{
		TLS:  pki.NewSource(credentials).DialNode(protocol.ALPN, 0),
		Conn: c.Net.Listen(c.t, "127.0.11.1:7400"),
	}
	for _, addr := range c.Addrs {
		cfg.Endpoints = append(cfg.Endpoints, addr)
	}
	cl, err := client.Dial(c.t.Context(), cfg)
	check(c.t, err)
	return cl
}
