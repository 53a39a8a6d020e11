package etcd

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"regexp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"flotilla/internal/budget"
	"flotilla/internal/pause"
	"flotilla/internal/resources"
	"flotilla/quictransport/pki"
)

const (
	// greetingTimeout bounds the TLS handshake and the wait for a connection's first bytes.
	greetingTimeout = 20 * time.Second
	// maxGreetings bounds the connections in that state. The oldest makes room, so silent ones keep nobody out.
	maxGreetings = 2048
	// http2Start begins every HTTP/2 connection, and no HTTP/1 request.
	http2Start = "PRI "
)

// listener authenticates and counts the connections of a socket. It queues HTTP/2 for gRPC, and the rest for the HTTP server.
type listener struct {
	life         context.Context
	socket       net.Listener
	cfg          *Config
	tls          *tls.Config
	grpc, http   *connQueue
	warnings     rate.Sometimes
	maxGreetings int
	// memory returns the account in which a connection with these rights counts.
	memory func(pki.Rights) *budget.Account

	mu sync.Mutex
	// greeting are the connections that are not yet admitted, oldest first.
	greeting []net.Conn
	admitted map[*conn]struct{}
	// restricted counts the admitted connections with restricted certificates, by the keyspace in these.
	restricted map[string]int
}

func newListener(life context.Context, socket net.Listener, cfg *Config, source *pki.Source) *listener {
	return &listener{
		life: life, socket: socket, cfg: cfg, grpc: newConnQueue(socket.Addr()), http: newConnQueue(socket.Addr()),
		tls:      source.EtcdConfig("http/1.1", "h2"), // gRPC offers only h2; curl offers both and wants the gateway
		warnings: rate.Sometimes{Interval: 10 * time.Second}, admitted: map[*conn]struct{}{}, restricted: map[string]int{},
		maxGreetings: min(maxGreetings, max(resources.OpenFiles()/8, 1)),
	}
}

// run accepts connections until the socket is closed.
func (l *listener) run() {
	var greeters sync.WaitGroup
	defer greeters.Wait()
	for l.life.Err() == nil {
		raw, err := l.socket.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil { // as when the process is out of files
			l.warn(l.socket.Addr(), err)
			_ = pause.For(l.life, 50*time.Millisecond)
			continue
		}
		l.mu.Lock()
		if l.greeting = append(l.greeting, raw); len(l.greeting) > l.maxGreetings {
			_ = l.greeting[0].Close()
			l.greeting = slices.Delete(l.greeting, 0, 1)
		}
		l.mu.Unlock()
		greeters.Go(func() { l.route(raw) })
	}
}

func (l *listener) warn(addr net.Addr, err error) {
	if !errors.Is(err, io.EOF) && l.life.Err() == nil { // a load balancer's check connects and leaves
		l.warnings.Do(func() { l.cfg.Logger.Warn("etcd connection refused", "address", addr.String(), "error", err) })
	}
}

// route queues a new connection, or closes it.
func (l *listener) route(raw net.Conn) {
	c, err := l.greet(raw)
	l.mu.Lock()
	l.greeting = slices.DeleteFunc(l.greeting, func(other net.Conn) bool { return other == raw })
	if err == nil {
		err = l.admit(c)
	}
	l.mu.Unlock()
	switch {
	case err != nil:
		l.warn(raw.RemoteAddr(), err)
		_ = raw.Close()
	case string(c.unread) == http2Start:
		l.grpc.put(c)
	default:
		l.http.put(c)
	}
}

// greet authenticates a connection and reads its first bytes.
func (l *listener) greet(raw net.Conn) (c *conn, err error) {
	ctx, cancel := context.WithTimeout(l.life, greetingTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, func() { _ = raw.Close() })()
	c = &conn{Conn: raw, raw: raw, rights: pki.AllRights(), unread: make([]byte, len(http2Start)), usage: connUsage(l.cfg)}
	if !l.cfg.Plain {
		secure := tls.Server(raw, l.tls)
		if err := secure.Handshake(); err != nil {
			if e, ok := errors.AsType[tls.RecordHeaderError](err); ok && e.Conn != nil && httpStart.Match(e.RecordHeader[:]) {
				refusePlainHTTP(raw)
			}
			return nil, err
		}
		state := secure.ConnectionState()
		if _, c.rights, err = pki.RightsOf(state.PeerCertificates[0]); err != nil {
			return nil, err
		}
		c.Conn, c.serverName, c.expires = secure, state.ServerName, state.PeerCertificates[0].NotAfter
	}
	_, err = io.ReadFull(c.Conn, c.unread)
	return c, err
}

// httpStart matches the first five bytes of an HTTP/1 request.
var httpStart = regexp.MustCompile(`^(GET |HEAD |POST |PUT |DELET|OPTIO|PATCH)`)

// refusePlainHTTP answers a request that came without TLS.
func refusePlainHTTP(raw net.Conn) {
	const cause = "This port takes HTTPS, not HTTP: use https:// and a client certificate.\n"
	_ = raw.SetDeadline(time.Now().Add(time.Second))
	fmt.Fprintf(raw, "HTTP/1.0 400 Bad Request\r\nContent-Type: text/plain\r\nContent-Length: %d\r\n\r\n%s", len(cause), cause)
	_, _ = io.CopyN(io.Discard, raw, 1<<20) // a close with unread bytes resets the connection, which can lose the answer
}

// admit counts c if the limits leave room. l.mu is held.
func (l *listener) admit(c *conn) error {
	switch limits := l.cfg.Limits; {
	case l.life.Err() != nil:
		return net.ErrClosed
	case len(l.admitted) >= limits.Connections:
		return fmt.Errorf("the node is at its limit of %d connections", limits.Connections)
	case c.rights.All():
	case l.restricted[c.rights.Keyspace] >= limits.KeyspaceConnections:
		return fmt.Errorf("the role '%s' is at its limit of %d connections", c.rights, limits.KeyspaceConnections)
	}
	if l.memory != nil {
		c.memory = l.memory(c.rights).Hold()
		if err := c.memory.TryTake(connMemory); err != nil {
			return err
		}
	}
	if !c.rights.All() {
		l.restricted[c.rights.Keyspace]++
	}
	l.admitted[c] = struct{}{}
	if c.expires.IsZero() {
		c.life, c.cut = context.WithCancel(context.Background())
	} else {
		c.life, c.cut = context.WithDeadline(context.Background(), c.expires)
	}
	context.AfterFunc(c.life, func() { l.drop(c) })
	return nil
}

// drop frees the place of c and closes it. It sends no TLS alert, which could block.
func (l *listener) drop(c *conn) {
	l.mu.Lock()
	delete(l.admitted, c)
	if name := c.rights.Keyspace; !c.rights.All() {
		if l.restricted[name]--; l.restricted[name] == 0 {
			delete(l.restricted, name)
		}
	}
	l.mu.Unlock()
	c.memory.Close()
	_ = c.raw.Close()
}

func (l *listener) cutAll() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for c := range l.admitted {
		c.cut()
	}
}

// conn is an authenticated connection.
type conn struct {
	net.Conn
	// raw is the connection below TLS.
	raw net.Conn
	// unread are the bytes that greet has taken.
	unread     []byte
	rights     pki.Rights
	serverName string
	// expires is when the client's certificate ends, and the connection with it.
	expires time.Time
	life    context.Context
	cut     context.CancelFunc
	// chosen is the keyspace of the latest request.
	chosen atomic.Pointer[choice]
	// wrote says that a write was answered on this connection.
	wrote  atomic.Bool
	usage  usage
	memory *budget.Hold
}

func (c *conn) Read(p []byte) (int, error) {
	if len(c.unread) == 0 {
		return c.Conn.Read(p)
	}
	n := copy(p, c.unread)
	c.unread = c.unread[n:]
	return n, nil
}

func (c *conn) Close() error {
	defer c.cut()
	return c.Conn.Close()
}

// LocalAddr returns a connAddr.
func (c *conn) LocalAddr() net.Addr { return connAddr{c.raw.LocalAddr(), c} }

// connAddr leads from a request to its connection: both gRPC and net/http tell a handler the local address.
type connAddr struct {
	net.Addr
	conn *conn
}

// connQueue is a net.Listener for connections that were accepted elsewhere.
type connQueue struct {
	addr   net.Addr
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

func newConnQueue(addr net.Addr) *connQueue {
	return &connQueue{addr: addr, conns: make(chan net.Conn), closed: make(chan struct{})}
}

func (q *connQueue) put(c *conn) {
	select {
	case q.conns <- c:
	case <-q.closed:
		c.cut()
	}
}

func (q *connQueue) Accept() (net.Conn, error) {
	select {
	case c := <-q.conns:
		return c, nil
	case <-q.closed:
		return nil, net.ErrClosed
	}
}

func (q *connQueue) Close() error {
	q.once.Do(func() { close(q.closed) })
	return nil
}

func (q *connQueue) Addr() net.Addr { return q.addr }
