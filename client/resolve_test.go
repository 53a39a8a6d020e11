package client

import (
	"context"
	"errors"
	"net"
	"testing"

	"flotilla/quictransport/quictest"
)

// Neither a caller nor Close waits for a name service that does not answer. This one is silent
// until the test ends, so a wait hangs.
func TestSilentNameService(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	system := net.DefaultResolver
	defer func() { net.DefaultResolver = system }()

	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		cancel()
		<-t.Context().Done()
		return nil, net.ErrClosed
	}}
	c := &Client{shared: &shared{endpoints: []string{"node.example:7400"}, socket: quictest.Loopback(t)}}
	defer c.socket.Close()
	defer c.dnsCache.Close()

	c.ctx, c.end = context.WithCancelCause(context.Background())
	c.mu.peers = make(map[string]*peer)
	if _, err := c.connection(ctx, c.peer("node.example:7400")); !errors.Is(err, context.Canceled) {
		t.Errorf("connection: %v", err)
	}

	c.end(ErrClosed)
	c.tasks.Wait()
	if _, err := c.establish("node.example:7400"); !errors.Is(err, context.Canceled) {
		t.Errorf("a lookup did not end with the client, but with: %v", err)
	}
}
