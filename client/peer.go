package client

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"sync"
	"time"

	"github.com/quic-go/quic-go"

	"flotilla/client/protocol"
	"flotilla/internal/sys/dnscache"
	"flotilla/internal/sys/quicsock"
	"flotilla/raft/wire"
)

// peer is one address of a node, with the state of the client's connection to it. A peer is
// connected, is being dialled, is backing off after a failed attempt, or is idle. It is dialled on
// demand, in the background, and all callers wait for the same attempt.
//
// A connection has two layers. A bareConn is a QUIC connection with one stream, on which requests
// and replies are exchanged one at a time. A conn adds goroutines to a bareConn, so that many calls
// can share it. A peer holds a conn, while an export uses a bareConn of its own.
type peer struct {
	addr string
	// mu guards the fields inside it. backoff is the pause after a failed attempt, which doubles
	// with each failure. nextDial is when that pause ends.
	mu struct {
		sync.Mutex
		conn     *conn
		dialing  chan struct{} // closed when the attempt under way ends
		failed   error         // the error of the last attempt, or nil
		backoff  time.Duration
		nextDial time.Time
		avoided  time.Time // the time of the last call of avoid
		gone     bool      // forgotten by the client; never dialled again
	}
}

// peerRank orders peers by how likely they are to answer; lower is better.
type peerRank uint8

const (
	rankConnected  peerRank = iota
	rankAvoided             // connected, but a request has failed there recently (see avoid)
	rankIdle                // not connected, and may be dialled
	rankDialing             // being dialled
	rankSilent              // connected, but has stopped answering
	rankBackingOff          // waiting after a failed dial, so a request would fail immediately
)

// rank returns the rank of p. For rankAvoided, it also returns the time of the last call of avoid.
func (p *peer) rank(now time.Time) (rank peerRank, since time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	cn := p.live()
	switch {
	case cn != nil && cn.silent.Load():
		rank = rankSilent
	case cn != nil && now.Sub(p.mu.avoided) < avoidDuration:
		rank, since = rankAvoided, p.mu.avoided
	case cn != nil:
		rank = rankConnected
	case p.mu.dialing != nil:
		rank = rankDialing
	case now.Before(p.mu.nextDial):
		rank = rankBackingOff
	default:
		rank = rankIdle
	}
	return rank, since
}

// avoid records that a request to p has failed in a way that another node might not. p may be cut
// off from its cluster, so other nodes are asked first for a while.
func (p *peer) avoid() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.avoided = time.Now()
}

// ensureDialing reports whether p is connected. If p is not connected, it starts dialling p in the
// background. p may be nil.
func (c *Client) ensureDialing(p *peer) bool {
	if p == nil {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.live() != nil {
		return true
	}
	_ = c.startDial(p) // fails during the back-off; the next request tries again
	return false
}

// failureAt returns the error of the last attempt to connect to addr. It returns nil if that
// attempt succeeded, or if there was none.
func (c *Client) failureAt(addr string) error {
	p := c.peer(addr)
	if p == nil {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.failed
}

// connected returns the open connection, or nil. p may be nil.
func (p *peer) connected() *conn {
	if p == nil {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.live()
}

// live returns the open connection, or nil. It forgets a connection that has failed. The caller
// holds p.mu.
func (p *peer) live() *conn {
	if p.mu.conn != nil && p.mu.conn.failed.Load() {
		p.mu.conn = nil
	}
	return p.mu.conn
}

// connection returns a connection to p, dialling if necessary. If ctx ends, the dial continues for
// later callers.
func (c *Client) connection(ctx context.Context, p *peer) (*conn, error) {
	p.mu.Lock()
	if cn := p.live(); cn != nil {
		p.mu.Unlock()
		return cn, nil
	}
	if err := c.startDial(p); err != nil {
		p.mu.Unlock()
		return nil, err
	}

	ended := p.mu.dialing
	p.mu.Unlock()
	select {
	case <-ended:
	case <-ctx.Done():
		return nil, fmt.Errorf("connect to %s: %w", p.addr, context.Cause(ctx))
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	if cn := p.live(); cn != nil {
		return cn, nil
	}
	return nil, fmt.Errorf("connect to %s: %w", p.addr, cmp.Or(p.mu.failed, errLost))
}

// startDial begins an attempt to connect to p, unless one is under way. It fails if p is backing
// off or gone, or if the client is closed. The caller holds p.mu.
func (c *Client) startDial(p *peer) error {
	if p.mu.dialing != nil {
		return nil
	}
	if p.mu.gone {
		return fmt.Errorf("%s: no node of the cluster has this address any more", p.addr)
	}
	if time.Now().Before(p.mu.nextDial) {
		return fmt.Errorf("%s: waiting to reconnect: %w", p.addr, p.mu.failed)
	}
	p.mu.dialing = make(chan struct{})
	if !c.spawn(func() { c.dial(p) }) {
		p.mu.dialing = nil
		return ErrClosed
	}
	return nil
}

// dial makes one attempt to connect to p.
func (c *Client) dial(p *peer) {
	cn, err := c.establish(p.addr)
	defer func() {
		if cn != nil && c.ctx.Err() != nil {
			cn.fail(ErrClosed) // Close ran before this connection was recorded
		} else if cn != nil {
			c.scheduleMove(p, cn)
		}
	}()

	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.conn, p.mu.failed = cn, err
	if err == nil {
		p.mu.backoff = 0
	} else {
		p.mu.backoff = min(max(2*p.mu.backoff, firstRedial), maxRedial)
		p.mu.nextDial = time.Now().Add(jitter(p.mu.backoff))
	}
	close(p.mu.dialing)
	p.mu.dialing = nil
}

// establish dials addr and starts the goroutines of the connection.
func (c *Client) establish(addr string) (*conn, error) {
	bc, err := c.connect(c.ctx, addr)
	if err != nil {
		return nil, asForbidden(err)
	}
	cn := newConn(addr, bc)
	if !c.spawn(cn.read) || !c.spawn(cn.write) {
		cn.fail(ErrClosed)
		return nil, ErrClosed
	}
	return cn, nil
}

// bareConn is a connection on which client and node have exchanged their first messages (the
// hellos).
type bareConn struct {
	qc      *quic.Conn
	stream  *meteredStream
	frames  *protocol.FrameReader
	node    wire.NodeID
	cluster string // the id of the node's cluster; empty if unknown
	run     uint64 // see protocol.Welcome.Run
	frame   []byte // the buffer of send
	// shown is the client's certificate, if a new connection might show another. Else it is nil.
	shown *x509.Certificate
}

// close ends the connection.
func (bc *bareConn) close() {
	_ = bc.qc.CloseWithError(quic.ApplicationErrorCode(protocol.CloseDone), "")
}

// send writes one request. It must not be used on a bareConn that belongs to a conn.
func (bc *bareConn) send(ctx context.Context, q *protocol.Request) error {
	bc.frame = protocol.AppendFrame(bc.frame[:0], func(dst []byte) []byte {
		return protocol.AppendRequest(dst, q)
	})
	if _, err := bc.stream.Write(bc.frame); err != nil {
		return bc.explain(ctx, err)
	}
	return nil
}

// receive reads one reply. It must not be used on a bareConn that belongs to a conn. The reply's
// byte slices are valid until the next call.
func (bc *bareConn) receive(ctx context.Context) (r protocol.Reply, err error) {
	body, err := bc.frames.Next()
	if err != nil {
		return r, bc.explain(ctx, err)
	}
	if err := protocol.DecodeReply(body, &r); err != nil {
		return protocol.Reply{}, err
	}
	return r, nil
}

// explain returns the best explanation of a failure on bc: the end of ctx, else the connection's
// close reason, else err.
func (bc *bareConn) explain(ctx context.Context, err error) error {
	if cause := context.Cause(ctx); cause != nil {
		return cause
	}
	return fmt.Errorf("%w: %w", errLost, cmp.Or(context.Cause(bc.qc.Context()), err))
}

// connectInCluster makes one connection. The host in addr may resolve to several IP addresses. It
// takes the first at which a node with the id of the client's cluster answers.
func (c *Client) connectInCluster(ctx context.Context, addr string) (*bareConn, error) {
	return c.dialAny(ctx, addr, func(ctx context.Context, to *net.UDPAddr) (*bareConn, error) {
		bc, err := c.connectTo(ctx, to)
		if err != nil {
			return nil, err
		}
		if err := c.checkCluster(to.String(), bc.cluster); err != nil {
			bc.close()
			return nil, err
		}
		// Remember the address, in case the name servers fail later.
		c.dnsCache.Reached(addr, to)
		return bc, nil
	})
}

func withDialTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, dialTimeout, protocol.NoAnswer(dialTimeout))
}

// dialAny resolves addr, which is HOST:PORT, and calls dial for its addresses. It returns the first
// connection that is made, and closes any others.
func (c *Client) dialAny(
	ctx context.Context,
	addr string,
	dial func(context.Context, *net.UDPAddr) (*bareConn, error),
) (*bareConn, error) {
	return dnscache.Dial(ctx, &c.dnsCache, c.socket.LocalAddr(), addr, dial, (*bareConn).close)
}

func (c *Client) connectTo(ctx context.Context, addr *net.UDPAddr) (*bareConn, error) {
	var shown *x509.Certificate
	qc, err := c.dialQUIC(ctx, addr, c.observedTLS(&shown))
	if err != nil {
		return nil, err
	}
	bc, err := c.greet(ctx, qc)
	if err != nil {
		return nil, err
	}
	bc.shown = shown
	return bc, nil
}

func (c *Client) dialQUIC(ctx context.Context, addr *net.UDPAddr, conf *tls.Config) (*quic.Conn, error) {
	return c.transport.Dial(ctx, addr, conf, quicsock.Config(quic.Config{
		MaxIdleTimeout: idleTimeout, KeepAlivePeriod: keepAlive, HandshakeIdleTimeout: dialTimeout,
		MaxIncomingStreams: -1, MaxIncomingUniStreams: -1,
	}))
}

// greet makes a bareConn of a new connection. It closes the connection if that fails.
func (c *Client) greet(ctx context.Context, qc *quic.Conn) (*bareConn, error) {
	bc := &bareConn{qc: qc}
	err := bc.handshake(ctx)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		// The stream has the deadline of ctx, and may notice it a moment sooner. Callers know a try
		// that ctx has cut off by its cause.
		<-ctx.Done()
		err = context.Cause(ctx)
	}
	if err != nil {
		// If the node has closed the connection, its reason says more than err. A node's refusal of
		// the client's certificate shows only here, because in TLS 1.3 the client finishes its
		// handshake before the node checks the certificate. But if ctx has ended the greeting, the
		// client may have closed the connection itself.
		if !endedBy(ctx, err) {
			err = cmp.Or(context.Cause(qc.Context()), err)
		}
		bc.close()
		if isClosedWith(err, protocol.CloseVersion) {
			return nil, ErrOldNode
		}
		return nil, err
	}
	return bc, nil
}

// jitter returns a duration between half of d and d, so that clients that failed together do not
// return together.
func jitter(d time.Duration) time.Duration { return d/2 + rand.N(d/2+1) }
