package source

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/protobuf/proto"

	"flotilla/internal/util/syncutil"
)

// connection is one TCP connection to a member.
//
// Left to itself, gRPC would reconnect in the background, perhaps to another cluster at the same
// address, and would reduce TLS errors to text. So dial opens the socket and does the TLS handshake
// itself, and gives gRPC only that one socket. Whatever has been verified about a connection
// therefore stays true.
type connection struct {
	grpc *grpc.ClientConn
	tcp  net.Conn
	flow *flow
	// retired ends when retire is called for a connection that has stalled. It then gets no new
	// calls. It is not closed, so that the writes on it keep their chance of an answer.
	retired context.Context
	retire  context.CancelFunc
	// secrets are the credentials with which the connection was made.
	secrets *secrets
	// answeredAt is the time of the member's last answer. It is nil before the first answer, and
	// after a failure until the next answer.
	answeredAt atomic.Pointer[time.Time]
	// compacted caches the last compact revision that the member has reported. It stays 0 if the
	// source is flotilla, where a restore can lower that revision.
	compacted atomic.Int64
	// authCache holds the member's last answers about the source's users and roles.
	authCache authCache

	// handshakeMu guards the fields below, which are set when the connection is first used. login
	// is the result of the last login, or nil if there was none. identified is set once it is known
	// whether the server is etcd or flotilla. isFlotilla is valid from then on, and does
	// not change.
	handshakeMu            ctxMutex
	login                  *login
	identified, isFlotilla bool
}

func (c *connection) usable() bool {
	return c.retired.Err() == nil && c.grpc.GetState() == connectivity.Ready
}

func (c *connection) close() {
	// Close the socket first. Otherwise gRPC and TLS would wait for a hung member to accept their
	// closing frames.
	_ = c.tcp.Close()
	_ = c.grpc.Close()
}

// dial connects to m with the credentials s, and waits until m has sent its first HTTP/2 frame.
func (m *member) dial(ctx context.Context, s *secrets) (*connection, error) {
	tcp, err := m.cluster.cfg.Dial(ctx, m.url.Host)
	if err != nil {
		return nil, m.errorf(Unreachable, "%w", err)
	}

	arrivals := new(flow)
	tcp = countedConn{tcp, arrivals}

	name := cmp.Or(s.serverName, m.url.Hostname())
	security := insecure.NewCredentials()
	sock := &socket{Conn: tcp}
	sock.readFailed, sock.setReadError = context.WithCancelCause(context.Background())
	if m.url.Scheme == "https" {
		secured := tls.Client(tcp, s.tlsConfig(name, "h2"))
		if err := secured.HandshakeContext(ctx); err != nil {
			_ = tcp.Close()
			return nil, m.handshakeError(err, s)
		}
		sock.Conn, security = secured, establishedTLS{credentials.NewTLS(nil)}
	}

	c := &connection{
		tcp:         tcp,
		flow:        arrivals,
		secrets:     s,
		handshakeMu: newCtxMutex(),
		authCache:   authCache{mu: newCtxMutex()},
	}
	c.retired, c.retire = context.WithCancel(context.Background())
	// The target's name does not matter, because takeOnce ignores the address. The interceptors put
	// the path of the member's URL before the name of each method.
	c.grpc, err = grpc.NewClient("passthrough:///source",
		grpc.WithContextDialer(sock.takeOnce), grpc.WithTransportCredentials(security),
		grpc.WithAuthority(net.JoinHostPort(name, m.url.Port())),
		grpc.WithNoProxy(), grpc.WithDisableRetry(), grpc.WithDisableServiceConfig(),
		grpc.WithIdleTimeout(0), grpc.WithUserAgent("flotilla-follow"),
		grpc.WithChainUnaryInterceptor(m.prefixUnary), grpc.WithChainStreamInterceptor(m.prefixStream),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: pingAfter, Timeout: pingTimeout}),
		grpc.WithStaticStreamWindowSize(streamWindow), grpc.WithStaticConnWindowSize(connWindow),
		grpc.WithDefaultCallOptions(grpc.ForceCodec(codec{arrivals}), grpc.MaxCallRecvMsgSize(m.cluster.maxMessage())),
	)
	if err != nil {
		_ = tcp.Close()
		return nil, m.errorf(Failed, "%w", err)
	}

	if err := c.awaitReady(ctx, sock); err != nil {
		c.close()
		return nil, m.handshakeError(err, s)
	}
	return c, nil
}

var errNoGRPC = errors.New("the server does not speak gRPC")

// awaitReady waits for the server's first frame of HTTP/2.
func (c *connection) awaitReady(ctx context.Context, sock *socket) error {
	waiting, cancel := context.WithCancel(ctx)
	defer cancel()
	// Stop waiting as soon as a read of the socket fails.
	defer context.AfterFunc(sock.readFailed, cancel)()
	c.grpc.Connect()
	for state := c.grpc.GetState(); state != connectivity.Ready; state = c.grpc.GetState() {
		if state == connectivity.TransientFailure || !c.grpc.WaitForStateChange(waiting, state) {
			return cmp.Or(context.Cause(sock.readFailed), ctx.Err(), errNoGRPC)
		}
	}
	return nil
}

// handshakeError turns the error of a TLS or HTTP/2 handshake into one that tells the operator what
// to check. s are the credentials that were used.
func (m *member) handshakeError(err error, s *secrets) error {
	_, wrongName := errors.AsType[x509.HostnameError](err)
	_, unverified := errors.AsType[*tls.CertificateVerificationError](err)
	op, _ := errors.AsType[*net.OpError](err)
	// crypto/tls reports a TLS alert from the server as a net.OpError with this Op.
	alerted := op != nil && op.Op == "remote error"
	switch {
	case wrongName:
		return m.errorf(Credentials, "%w: use a name of its certificate in the URL, or in the file server-name", err)
	case unverified:
		return m.errorf(Credentials, "%w: the directory of credentials needs the CA of its certificate as ca.crt", err)
	case alerted && s.certificate == nil:
		return m.errorf(Credentials, "%w: for mTLS, the directory of credentials needs client.crt and client.key", err)
	case alerted:
		return m.errorf(Credentials, "%w: it does not accept the client certificate", err)
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled):
		return m.errorf(Unreachable, "it accepts a connection, but does not answer: %w", err)
	case m.url.Scheme == "https":
		return m.errorf(Unreachable, "the handshake failed (%w): check that this is its client port, and use http:// if it has no TLS",
			err)
	}
	return m.errorf(Unreachable, "the handshake failed (%w): check that this is its client port, and use https:// if it has TLS",
		err)
}

// socket is the net.Conn that gRPC gets. When a read fails, socket cancels the context readFailed,
// with the read's error as the cause. This preserves the error for awaitReady. In TLS 1.3, a client
// learns only from that error that its certificate was refused.
type socket struct {
	net.Conn
	// taken is set once gRPC has got the socket.
	taken        atomic.Bool
	readFailed   context.Context
	setReadError context.CancelCauseFunc
}

// takeOnce is gRPC's dialer. It hands out the socket only once, so gRPC cannot reconnect.
func (s *socket) takeOnce(context.Context, string) (net.Conn, error) {
	if s.taken.Swap(true) {
		return nil, errors.New("the connection has ended")
	}
	return s, nil
}

func (s *socket) Read(p []byte) (int, error) {
	n, err := s.Conn.Read(p)
	if err != nil {
		s.setReadError(err)
	}
	return n, err
}

// Write waits briefly after a failure, so that Read can get the TLS alert that explains it.
func (s *socket) Write(p []byte) (int, error) {
	n, err := s.Conn.Write(p)
	if err != nil && !errors.Is(err, net.ErrClosed) {
		_ = syncutil.Sleep(s.readFailed, alertWait)
	}
	return n, err
}

// establishedTLS tells gRPC that its socket has TLS already. gRPC then sends the scheme https,
// without which etcd ignores the common name of the client certificate.
type establishedTLS struct {
	credentials.TransportCredentials
}

func (establishedTLS) ClientHandshake(
	_ context.Context,
	_ string,
	conn net.Conn,
) (net.Conn, credentials.AuthInfo, error) {
	return conn, credentials.TLSInfo{}, nil
}

// codec encodes messages with protobuf. A message that is given or requested as a byte slice is
// passed through unchanged. It sees every message that arrives, and so records them in flow.
type codec struct{ flow *flow }

func (codec) Name() string { return "proto" }

func (codec) Marshal(v any) ([]byte, error) {
	if encoded, ok := v.([]byte); ok {
		return encoded, nil
	}
	return proto.Marshal(v.(proto.Message))
}

func (c codec) Unmarshal(data []byte, v any) error {
	c.flow.recordMessage(len(data))
	if encoded, ok := v.(*[]byte); ok {
		*encoded = data // data is safe to keep: gRPC gives this kind of codec a copy
		return nil
	}
	return proto.Unmarshal(data, v.(proto.Message))
}
