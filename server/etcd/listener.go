package etcd

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/status/diagnose"
	"flotilla/internal/sys/runtimeutil"
	"flotilla/internal/util/budget"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport/pki"
	"flotilla/server/internal/activity"
	"flotilla/server/internal/tcpsock"
)

const (
	// handshakeTimeout bounds the TLS handshake and the wait for a connection's first bytes.
	handshakeTimeout = 20 * time.Second
	// maxHandshakes limits the connections that are still in their handshake. Beyond it the oldest
	// one is closed, so connections that send nothing cannot keep new clients out.
	maxHandshakes = 2048
	// http2Start is the first bytes of every HTTP/2 connection. No HTTP/1 request begins with them.
	http2Start = "PRI "
)

// listener accepts the connections of a socket, and hands each to the server that can serve it. A
// new connection takes these steps (route):
//  1. It is authenticated. The TLS handshake gives it a credential, and its first bytes tell
//     whether it speaks HTTP/2.
//  2. It is counted in the limits on connections (admit, in admission.go).
//  3. It is queued for gRPC's server if it speaks only gRPC, and otherwise for the HTTP server.
//
// A client that completes the handshake but may not come in has a refusal. Its connection is queued
// for a third server, which only tells it the reason.
//
// A connection is anonymous if it has no certificate, or has a refusal. Anyone can open such
// connections, so they have their own pool, in which a new one evicts another when the pool is
// full. An anonymous connection leaves the pool once a keyspace lets it in, as after a login. All
// other connections are called admitted, and are never evicted.
type listener struct {
	ctx           context.Context
	socket        net.Listener
	cfg           *Config
	tls           *tls.Config
	grpc, http    *connQueue
	refusals      refusalLog
	maxHandshakes int
	maxAnonymous  int
	// handshakeFiles is how many open files the handshakes and the reserve have together.
	handshakeFiles int
	// rejected queues the connections with a refusal for the server that tells them why
	// (reject.go).
	rejected *connQueue
	// keyspaceCerts are the server certificates of those keyspaces that have their own, from
	// Config.CertificateDir.
	keyspaceCerts keyspaceCertificates
	// memory returns the account that is charged for the memory of a keyspace's connections. The
	// field may be nil.
	memory func(flotilla.GroupID) *budget.Account
	// meter returns the meter that counts a keyspace's connections. The field may be nil.
	meter func(flotilla.GroupID) *activity.Meter
	// view returns the node's catalog. catchUp waits until the catalog has all acknowledged
	// changes. catchUpLimiter limits how often handshakes may call catchUp.
	view           func() *catalog.View
	catchUp        func(context.Context)
	catchUpLimiter *rate.Limiter
	// trust finds the keyspaces that accept a certificate from another CA than the cluster's. Such
	// a certificate is called foreign.
	trust trust
	// certificates remembers the client certificates of closed connections if they expire soon, so
	// that a diagnosis can warn of them.
	certificates diagnose.Certificates

	// mu guards the fields below. Each connection is in exactly one of handshaking, admitted and
	// anonymous.
	mu sync.Mutex
	// handshaking has the connections that are not yet admitted, oldest first.
	handshaking []net.Conn
	// admitted maps each admitted connection to the limits that it is counted against.
	admitted map[*conn]limitScope
	// keyspaceConnections counts, by keyspace, the admitted connections that fall under
	// Limits.KeyspaceConnections. Connections with all rights do not, and are in
	// unsharedConnections.
	keyspaceConnections map[string]int
	unsharedConnections int
	// inReserve counts the admitted connections that have a place in the reserve.
	inReserve int
	// anonymous has the anonymous connections, which are not among admitted. The oldest is first.
	anonymous []anonymousConn
	// While the anonymous pool is full, new gRPC connections wait in line before they evict another
	// (evictionDelay). nextEviction is the time at which the wait of the last one in that
	// line ends.
	nextEviction time.Time
}

func newListener(ctx context.Context, socket net.Listener, cfg *Config, source *pki.Source) *listener {
	// files is how many files the process may open. Anyone can start a handshake or stay anonymous,
	// so those connections get only a small fraction of that number.
	addr, files := socket.Addr(), runtimeutil.OpenFiles()
	return &listener{
		ctx:                 ctx,
		socket:              socket,
		cfg:                 cfg,
		grpc:                newConnQueue(addr),
		http:                newConnQueue(addr),
		rejected:            newConnQueue(addr),
		tls:                 source.EtcdConfig(),
		admitted:            map[*conn]limitScope{},
		keyspaceConnections: map[string]int{},
		maxHandshakes:       min(maxHandshakes, max(files/8, 1)),
		handshakeFiles:      files / 8,
		maxAnonymous:        min(maxAnonymous, max(files/16, 1)),
		view:                func() *catalog.View { return &catalog.View{} },
		// Allow 20 calls a second, in bursts of up to 100.
		catchUpLimiter: rate.NewLimiter(20, 100),
	}
}

// run accepts connections until the socket is closed.
func (l *listener) run() {
	var handshakers sync.WaitGroup
	defer handshakers.Wait()
	for l.ctx.Err() == nil {
		raw, err := l.socket.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil { // as when the process is out of files
			l.warn(l.socket.Addr(), err)
			_ = syncutil.Sleep(l.ctx, 50*time.Millisecond)
			continue
		}

		raw = tcpsock.Wrap(raw)
		l.mu.Lock()
		l.handshaking = append(l.handshaking, raw)
		for len(l.handshaking) > l.handshakeLimit() {
			_ = l.handshaking[0].Close()
			l.handshaking = slices.Delete(l.handshaking, 0, 1)
		}
		l.mu.Unlock()
		handshakers.Go(func() { l.route(raw) })
	}
}

func (l *listener) warn(addr net.Addr, err error) {
	if failed, ok := errors.AsType[*net.OpError](err); ok && failed.Addr != nil {
		// drop the client's port, so that equal refusals have equal texts in the log
		err = failed.Err
	}
	// Do not log EOF, because a load balancer's check connects and leaves.
	if !errors.Is(err, io.EOF) && l.ctx.Err() == nil {
		l.logRefusal("etcd connection refused", addr, err.Error(), "")
	}
}

// route authenticates and admits a new connection, and queues it for the right server. If that
// fails, it closes the connection.
func (l *listener) route(raw net.Conn) {
	c := &conn{
		Conn:     raw,
		raw:      raw,
		listener: l,
		peeked:   make([]byte, len(http2Start)),
		usage:    connUsage(l.cfg),
		sentAway: make(chan struct{}),
	}
	c.ctx, c.disconnect = context.WithCancel(context.Background())
	err := l.authenticateConn(c)
	// gRPC's clients reconnect immediately when they are evicted. If the anonymous pool is full,
	// wait before evicting one, or the clients would keep cutting each other off.
	if err == nil && c.isAnonymous() && c.onlyGRPC() {
		// If l.ctx ends during the sleep, admit fails below.
		_ = syncutil.Sleep(l.ctx, l.evictionDelay(originOf(raw)))
	}

	if c.certificate != nil && string(c.peeked) == http2Start {
		c.goAway = &goAwayConn{Conn: c.Conn}
		c.Conn = c.goAway
	}

	err = l.endHandshake(c, err)
	if c.refusal != nil {
		c.auditRefusal(c.refusal)
	} else if err == nil {
		// When a certificate is revoked, Server.followAccess closes its connections, but it sees
		// only those that admit has counted. So check here for a revocation between the handshake
		// and admit.
		c.disconnectIfRevoked()
	}

	switch {
	case err != nil:
		l.warn(raw.RemoteAddr(), err)
		c.disconnect()
		_ = raw.Close()
	case c.refusal != nil:
		l.rejected.put(c)
	case c.onlyGRPC():
		// windowPings wraps the connection to delay the answers to an idle client's pings, which
		// saves system calls.
		c.Conn = &windowPings{Conn: c.Conn}
		l.grpc.put(c)
	default:
		l.http.put(c)
	}
}

// endHandshake takes c off the list of connections in their handshake. It returns handshakeErr if
// that is not nil, and otherwise admits c.
func (l *listener) endHandshake(c *conn, handshakeErr error) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.handshaking = slices.DeleteFunc(l.handshaking, func(other net.Conn) bool {
		return other == c.raw
	})
	if handshakeErr != nil {
		return handshakeErr
	}
	return l.admit(c)
}

// authenticateConn authenticates a connection and reads its first bytes.
func (l *listener) authenticateConn(c *conn) error {
	ctx, cancel := context.WithTimeout(l.ctx, handshakeTimeout)
	defer cancel()
	// Closing the socket interrupts a handshake or a read that takes too long.
	stop := context.AfterFunc(ctx, func() { _ = c.raw.Close() })
	defer stop()
	switch {
	// Any caller may reach this plain port, so it gets no credential and stays anonymous.
	case l.cfg.UnsafePlain:
	case l.cfg.Plain:
		// This plain port is on the loopback interface, and its callers have all rights.
		c.credential.kind, c.rights = plainLoopback, pki.AllRights()
	default:
		if err := l.handshake(ctx, c); err != nil {
			return err
		}
	}

	_, err := io.ReadFull(c.Conn, c.peeked)
	if c.refusal != nil {
		// A rejected client stays connected just long enough to be told why.
		l.warn(c.raw.RemoteAddr(), cmp.Or(err, c.refusal))
		c.expires = time.Now().Add(refusalTimeout)
	}
	return err
}

// conn is an authenticated connection.
type conn struct {
	net.Conn
	// raw is the connection below TLS.
	raw net.Conn
	// peeked are the first bytes of the connection. authenticateConn has consumed them to detect
	// HTTP/2, so Read returns them before any others.
	peeked   []byte
	listener *listener
	// ctx ends with the connection. Calling disconnect closes the connection, and stops counting it
	// against the limits.
	ctx        context.Context
	disconnect context.CancelFunc

	// The following fields describe what the client has presented. authenticateConn sets them
	// before any request is read, and they never change.

	credential credential
	// leaf is the client's own certificate, or nil. It has not been verified if there is a refusal.
	leaf *x509.Certificate
	// rights are what the client may do. They allow nothing unless the client has a certificate of
	// the cluster's own CA (ownCertificate), or uses the plain loopback port (plainLoopback).
	rights pki.Rights
	// refusal is why the client is rejected, or nil. A connection that has one goes to
	// listener.rejected.
	refusal    error
	serverName string
	// serverCertKeyspace is the keyspace whose own server certificate the client was shown, or "".
	serverCertKeyspace string
	// offersHTTP1 says that the client has offered HTTP/1.1 in its TLS handshake.
	offersHTTP1 bool
	// expires is when the client's certificate ends, and the connection with it.
	expires time.Time
	// certificate describes leaf for diagnoses. It is nil unless leaf was accepted.
	certificate *diagnose.Use
	// goAway can send the client away. It is nil without such a certificate, and for HTTP/1.
	goAway *goAwayConn

	// The following fields cache the keyspace, the host name and the token that the latest request
	// has looked up. A request uses a cached value only if it asks for the same thing, so
	// concurrent calls may overwrite them.

	lastKeyspace atomic.Pointer[keyspace]
	lastHosts    atomic.Pointer[hostNames]
	lastToken    atomic.Pointer[presentedToken]

	// The following fields are shared by all calls of the connection, mostly as counters.

	usage usage
	// unassignedCalls counts the calls in progress that have no keyspace yet, and so fall under no
	// keyspace's limits.
	unassignedCalls atomic.Int32
	// unreadReplies counts the replies that wait in limitUnread, and longLived the streams and
	// locks in serveGRPCOverHTTP.
	unreadReplies, longLived atomic.Int32
	// callsBegun and callsEnded count the calls that would fail if the connection were closed.
	callsBegun, callsEnded atomic.Uint32
	// sentAway is closed once the client is to begin its further calls on a new connection.
	// begunBeforeMove is what callsBegun was at that moment. isMoving lets that happen only once.
	sentAway        chan struct{}
	isMoving        atomic.Bool
	begunBeforeMove atomic.Uint32
	// wrote says that a write was answered on this connection. From then on, its serializable reads
	// do not fall back on a replica that is cut off from the leader, and so might lack that write.
	wrote atomic.Bool
	// peer is the identity under which the connection's calls are recorded. The first call sets it.
	peer atomic.Pointer[diagnose.Peer]
	// meter is the meter of the keyspace that counts this connection, if any.
	meter atomic.Pointer[activity.Meter]

	// The following fields are changed under listener.mu, when the connection is counted against
	// other limits.

	// account is the account that is charged for the connection's memory. assignedToKeyspace says
	// that a keyspace has let the connection in, and that assignToKeyspace has moved it into that
	// keyspace's limits.
	account            atomic.Pointer[budget.Account]
	assignedToKeyspace atomic.Bool

	// The following fields record the keyspaces that have let the client in without a password. If
	// one of them withdraws that permission, the connection is closed.

	// mu is held to replace trustResult, and guards openUses.
	mu sync.Mutex
	// trustResult has the keyspaces that trust the client's foreign certificate. openUses has the
	// keyspaces that have let it in because they are open to all.
	trustResult atomic.Pointer[trustResult]
	openUses    []*openUse
}

// onlyGRPC reports whether the client speaks HTTP/2 and has offered nothing else, as gRPC's
// libraries do. A client that has also offered HTTP/1.1, such as curl or a proxy, may send both
// JSON and gRPC over this connection.
func (c *conn) onlyGRPC() bool { return string(c.peeked) == http2Start && !c.offersHTTP1 }

func (c *conn) Read(p []byte) (int, error) {
	if len(c.peeked) == 0 {
		return c.Conn.Read(p)
	}
	n := copy(p, c.peeked)
	c.peeked = c.peeked[n:]
	return n, nil
}

func (c *conn) Close() error {
	defer c.disconnect()
	return c.Conn.Close()
}

// LocalAddr returns the local address as a connAddr, through which a handler finds c.
func (c *conn) LocalAddr() net.Addr { return connAddr{c.raw.LocalAddr(), c} }

// connAddr is a local address that also carries its connection. gRPC and net/http do not give a
// handler the connection of a request, but both give it the local address.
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
		c.disconnect()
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
