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
	"flotilla/raft/wire"
)

// Client talks to one cluster. See the package comment; Dial makes one.
type Client struct {
	endpoints []string
	tls       *tls.Config
	socket    net.PacketConn
	transport *quic.Transport
	// names caches the addresses that the nodes' host names resolve to.
	names dnscache.Cache

	// ctx ends when the client closes; tasks are the goroutines that Close joins.
	ctx   context.Context
	end   context.CancelCauseFunc
	tasks sync.WaitGroup

	// cluster holds the id of the client's cluster. otherCluster is signalled when a node of
	// another one is refused.
	cluster      atomic.Value
	otherCluster chan struct{}
	// anyCluster makes the client accept nodes of any cluster, for a caller that compares the
	// cluster ids itself.
	anyCluster bool

	routes atomic.Pointer[routes]
	cursor atomic.Uint64 // where anyPeer begins to look, so that equally good peers share the load
	stale  chan struct{} // asks refreshRoutesLoop for fresh routes
	// changedAt is the node that confirmed the last change to the cluster. The next Status asks it,
	// because others may not have applied that yet.
	changedAt atomic.Pointer[peer]

	mu struct {
		sync.Mutex
		closed   bool
		peers    map[string]*peer
		sessions map[wire.GroupID]*session
	}
	once sync.Once
	err  error
}

// Dial connects to a cluster and learns its routes, trying the endpoints in turn until ctx ends.
// Errors are *Error.
func Dial(ctx context.Context, cfg Config) (*Client, error) {
	c, err := newClient(cfg)
	if err != nil {
		return nil, err
	}
	c.names.Add(dnscache.EntriesOf(ctx))
	r, err := c.firstView(ctx, protocol.KindRoutes)
	if err != nil {
		_ = c.Close() // what failed first is what matters
		return nil, noEffectError("dial", nil, err)
	}
	c.setRoutes(newRoutes(r.Routes, c.endpoints))
	c.spawn(c.refreshRoutesLoop)
	c.spawn(c.watch)
	c.spawn(c.followRestores)
	return c, nil
}

// Direct returns a client for administrative requests that must be answered by the given endpoints
// and no other node. Unlike Dial it learns no routes, and so needs no node that serves. It connects
// with its first request, and cannot read or write keys.
func Direct(cfg Config) (*Client, error) { return newClient(cfg) }

// newClient makes a client that knows only its endpoints.
func newClient(cfg Config) (*Client, error) {
	if err := cfg.Validate(); err != nil {
		if cfg.Conn != nil {
			err = errors.Join(err, ignoreClosed(cfg.Conn.Close()))
		}
		return nil, &Error{
			Op:  "dial",
			Err: err,
			Problem: protocol.Problem{
				Code:    "usage",
				Class:   protocol.ClassUsage,
				Message: err.Error(),
			},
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

	c := &Client{
		endpoints:    cfg.Endpoints,
		tls:          cfg.TLS.Clone(),
		socket:       socket,
		transport:    &quic.Transport{Conn: socket},
		stale:        make(chan struct{}, 1),
		otherCluster: make(chan struct{}, 1),
	}
	c.tls.NextProtos = []string{protocol.ALPN}
	c.ctx, c.end = context.WithCancelCause(context.Background())
	c.mu.peers = make(map[string]*peer)
	c.mu.sessions = make(map[wire.GroupID]*session)
	c.routes.Store(newRoutes(&protocol.Routes{}, cfg.Endpoints))
	return c, nil
}

// withRefusal adds to a timeout error that some endpoint has refused the client, because of
// certificates or overload. Such a refusal explains more than the silence of the other endpoints.
// If err is no timeout, or already holds such a refusal or another answer of a node, it is returned
// unchanged.
func (c *Client) withRefusal(err error) error {
	if !errors.Is(err, context.DeadlineExceeded) || isAuth(err) || isOverloaded(err) || wire.CodeOf(err) != 0 {
		return err
	}
	for _, addr := range c.endpoints {
		if why := c.failureAt(addr); isAuth(why) || isOverloaded(why) {
			return fmt.Errorf("%w; %s refused: %w", err, addr, why)
		}
	}
	return err
}

// refusedByAll reports whether the last attempt at every endpoint failed because of certificates.
func (c *Client) refusedByAll() bool {
	return !slices.ContainsFunc(c.endpoints, func(addr string) bool {
		return !isAuth(c.failureAt(addr))
	})
}

// spawn runs fn in a goroutine that Close joins; it refuses when the client is closed.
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
	c.once.Do(func() {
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
		// c.ctx cancels a pending dial, and no dial can start a connection once closed is set.
		c.tasks.Wait()
		c.names.Close()
		c.err = errors.Join(c.transport.Close(), ignoreClosed(c.socket.Close()))
	})
	return c.err
}

// ignoreClosed returns err unless it says that the socket is closed already.
func ignoreClosed(err error) error {
	if errors.Is(err, net.ErrClosed) {
		return nil
	}
	return err
}
