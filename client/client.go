package client

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/quic-go/quic-go"

	"flotilla/client/protocol"
	"flotilla/internal/sys/dnscache"
	"flotilla/internal/sys/quicsock"
	"flotilla/raft/wire"
)

// Client is a client of one cluster. Use Dial to make one. The package comment describes its use.
//
// It reaches the nodes over QUIC, all from one UDP socket. It starts from the configured endpoints,
// and then learns the routes, which say where each group is served. Its state for one node is
// called a peer.
type Client struct {
	*shared
	conditions conditions
}

// shared is the state of a Client, which its copies with other conditions use too.
type shared struct {
	endpoints []string
	tls       *tls.Config
	socket    net.PacketConn
	transport *quic.Transport
	// dnsCache caches the addresses that the nodes' host names resolve to.
	dnsCache dnscache.Cache

	// ctx ends when the client closes, and end cancels it. tasks counts the goroutines for which
	// Close waits.
	ctx   context.Context
	end   context.CancelCauseFunc
	tasks sync.WaitGroup

	// cluster holds the id of the client's cluster. The client refuses a node that belongs to a
	// different cluster, and then signals otherCluster, in case the cluster was restored
	// (followRestores).
	cluster      atomic.Value
	otherCluster chan struct{}
	// anyCluster makes the client accept nodes of any cluster, for a caller that compares the
	// cluster ids itself.
	anyCluster bool
	// addressesConfirmed lets the client connect to other addresses than its endpoints.
	addressesConfirmed atomic.Bool

	routes        atomic.Pointer[routes]
	cursor        atomic.Uint64 // rotates anyPeer's choice, to spread the load over equal peers
	refreshWanted chan struct{} // asks refreshRoutesLoop for fresh routes
	// lastChangePeer is the node that confirmed the client's last administrative change. The next
	// call of Status asks that node, because others may not have applied the change yet.
	lastChangePeer atomic.Pointer[peer]

	mu struct {
		sync.Mutex
		closed bool
		peers  map[string]*peer
		// A session lets a group recognize a retried write, so that it is applied only once.
		sessions map[wire.GroupID]*session
	}
	// closeOnce makes Close run only once, and closeErr is its result.
	closeOnce sync.Once
	closeErr  error
}

// Dial connects to a cluster and learns its routes, trying the endpoints in turn until ctx ends.
// Errors are *Error.
func Dial(ctx context.Context, cfg Config) (*Client, error) {
	c, err := newClient(cfg)
	if err != nil {
		return nil, err
	}
	c.dnsCache.Add(dnscache.EntriesOf(ctx))
	r, err := c.firstView(ctx, protocol.KindRoutes)
	if err != nil {
		_ = c.Close() // the error of the dial is the one to report
		return nil, noEffectError("dial", nil, err)
	}
	c.setRoutes(newRoutes(r.Routes, c.endpoints))
	// Confirm the nodes' addresses before they are needed, because the endpoints may be down by
	// then. After a failure, each dial of such an address tries again.
	c.spawn(func() { _ = c.confirmAddresses(c.ctx) })
	c.spawn(c.refreshRoutesLoop)
	c.spawn(c.redirectSlowCalls)
	c.spawn(c.followRestores)
	return c, nil
}

// Direct returns a client for administrative requests that must be answered by the given endpoints
// and no other node. Unlike Dial it learns no routes, so it works even if no node is serving yet.
// It connects with its first request, and cannot read or write keys.
func Direct(cfg Config) (*Client, error) { return newClient(cfg) }

// newClient makes a client that knows only its endpoints.
func newClient(cfg Config) (*Client, error) {
	if err := cfg.Validate(); err != nil {
		if cfg.Conn != nil {
			err = errors.Join(err, ignoreClosed(cfg.Conn.Close()))
		}
		return nil, &Error{
			Op:      "dial",
			Err:     err,
			Code:    "usage",
			Class:   protocol.ClassUsage,
			Message: err.Error(),
		}
	}

	socket := cfg.Conn
	if socket == nil {
		var err error
		socket, err = net.ListenUDP("udp", nil)
		if err != nil {
			return nil, noEffectError("dial", nil, err)
		}
	}

	c := &Client{shared: &shared{
		endpoints:     cfg.Endpoints,
		tls:           cfg.TLS.Clone(),
		socket:        socket,
		transport:     &quic.Transport{Conn: quicsock.Wrap(socket, quicsock.Hooks{})},
		refreshWanted: make(chan struct{}, 1),
		otherCluster:  make(chan struct{}, 1),
	}}
	c.tls.NextProtos = []string{protocol.ALPN}
	c.ctx, c.end = context.WithCancelCause(context.Background())
	c.mu.peers = make(map[string]*peer)
	c.mu.sessions = make(map[wire.GroupID]*session)
	c.routes.Store(newRoutes(&protocol.Routes{}, cfg.Endpoints))
	return c, nil
}

// withRefusal improves a timeout error. If some endpoint has refused the client because of
// certificates, its version or overload, it adds that refusal, which explains more than the silence
// of the other endpoints. It returns err unchanged if err is no timeout, or already contains such a
// refusal or any other answer of a node.
func (c *Client) withRefusal(err error) error {
	if !errors.Is(err, context.DeadlineExceeded) || isLastingRefusal(err) || isOverloaded(err) || wire.CodeOf(err) != 0 {
		return err
	}
	for _, addr := range c.endpoints {
		if why := c.failureAt(addr); isLastingRefusal(why) || isOverloaded(why) {
			return fmt.Errorf("%w; %s refused: %w", err, addr, why)
		}
	}
	return err
}

// refusedByAll reports whether the last attempt at every endpoint met a lasting refusal.
func (c *Client) refusedByAll() bool {
	return !slices.ContainsFunc(c.endpoints, func(addr string) bool {
		return !isLastingRefusal(c.failureAt(addr))
	})
}

// spawn runs fn in a goroutine for which Close waits. If the client is closed, it does nothing and
// returns false.
func (c *Client) spawn(fn func()) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.closed {
		return false
	}
	c.tasks.Go(fn)
	return true
}

// Close tries briefly to close the client's sessions, fails pending calls, waits for all goroutines
// and closes the socket. It is idempotent.
func (c *Client) Close() error {
	c.closeOnce.Do(func() {
		c.closeSessions()
		c.mu.Lock()
		c.mu.closed = true
		peers := c.mu.peers
		c.mu.peers = nil
		c.mu.Unlock()
		c.end(ErrClosed)
		for _, p := range peers {
			if cn := p.connected(); cn != nil {
				cn.fail(ErrClosed)
			}
		}
		// This wait is short. Ending c.ctx has canceled any pending dial, and no dial can start a
		// connection once closed is set.
		c.tasks.Wait()
		c.dnsCache.Close()
		c.closeErr = errors.Join(c.transport.Close(), ignoreClosed(c.socket.Close()))
	})
	return c.closeErr
}

// ignoreClosed returns err unless it says that the socket is closed already.
func ignoreClosed(err error) error {
	if errors.Is(err, net.ErrClosed) {
		return nil
	}
	return err
}
