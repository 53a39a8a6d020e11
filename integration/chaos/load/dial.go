package load

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"flotilla/client"
	"flotilla/integration/etcd/rig"
	"flotilla/internal/testutil/history"
)

// The clients of a chaos run record each request in a history, which is checked afterwards. That
// check is the stricter the more is known: which node got a request, and whether a failed request
// can have had an effect. So this file makes connections that reach exactly one node, and tells
// requests that were never sent from those that were interrupted.
//
// errNotSent says that there was no connection to the node, so the request never left.
var errNotSent = errors.New("not sent")

// outcomeOf returns the outcome to record for a request that has ended with err. Refused means that
// the request certainly had no effect. That holds for:
//   - any failed read;
//   - a request that was never sent;
//   - an error of flotilla's own ("native") client that is not Ambiguous;
//   - etcd's errors "no leader" and "too many requests", which the docs promise to have no effect.
//
// After any other error the outcome of a write is unknown.
func outcomeOf(err error, write bool) history.Outcome {
	native, isNative := errors.AsType[*client.Error](err)
	switch etcd := rpctypes.Error(err); {
	case err == nil:
		return history.OK
	case !write, errors.Is(err, errNotSent), isNative && !native.Ambiguous():
		return history.Refused
	case etcd == rpctypes.ErrNoLeader, etcd == rpctypes.Error(rpctypes.ErrGRPCRequestTooManyRequests):
		return history.Refused
	}
	return history.Unknown
}

// pool holds one connection for each node, made when it is first needed. The function nodes returns
// the present members of the cluster. The pool closes the connections to nodes that have left.
type pool[C io.Closer] struct {
	nodes func() []Node
	dial  func(context.Context, Node) (C, error)

	mu    sync.Mutex
	conns map[Node]C
}

func newPool[C io.Closer](nodes func() []Node, dial func(context.Context, Node) (C, error)) *pool[C] {
	return &pool[C]{nodes: nodes, dial: dial, conns: map[Node]C{}}
}

// to returns the connection to n, and dials if there is none. Every error wraps errNotSent.
func (p *pool[C]) to(ctx context.Context, n Node) (C, error) {
	p.mu.Lock()
	conn, exists := p.conns[n]
	p.mu.Unlock()
	if exists {
		return conn, nil
	}

	errLeft := fmt.Errorf("%w: node %d has left", errNotSent, n.ID)
	if !slices.Contains(p.nodes(), n) {
		return conn, errLeft
	}

	dialed, err := p.dial(ctx, n)
	if err != nil {
		return conn, fmt.Errorf("%w: dial node %d: %w", errNotSent, n.ID, err)
	}

	conn = p.keep(n, dialed)
	// The node may have left during the dial. prune then closes the new connection too.
	if !slices.Contains(p.prune(), n) {
		return conn, errLeft
	}
	return conn, nil
}

// keep stores dialed as the connection to n, and returns it. If another caller has dialed the same
// node meanwhile, keep closes dialed and returns that caller's connection.
func (p *pool[C]) keep(n Node, dialed C) C {
	p.mu.Lock()
	earlier, exists := p.conns[n]
	if !exists {
		p.conns[n] = dialed
	}
	p.mu.Unlock()

	if exists {
		_ = dialed.Close()
		return earlier
	}
	return dialed
}

// prune closes the connections to the nodes that have left, and returns the current nodes.
func (p *pool[C]) prune() []Node {
	p.mu.Lock()
	defer p.mu.Unlock()
	nodes := p.nodes()
	for n, conn := range p.conns {
		if !slices.Contains(nodes, n) {
			_ = conn.Close() // Nothing depends on this error.
			delete(p.conns, n)
		}
	}
	return nodes
}

// close closes all connections. No client may use the pool any more.
func (p *pool[C]) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.conns {
		_ = c.Close()
	}
	clear(p.conns)
}

// dialEtcd returns a connection to a keyspace at one node. The connection repeats no request, and
// reconnects to a restarted node within 100 ms. Tests use its interceptors, tamperCalls and
// tamperStreams, to plant faults.
func (l *Load) dialEtcd(keyspace string, n Node) (*grpc.ClientConn, error) {
	security := insecure.NewCredentials()
	if config := cmp.Or(n.EtcdTLS, l.cfg.EtcdTLS).Clone(); config != nil {
		config.ServerName = rig.ServerName(keyspace)
		security = credentials.NewTLS(config)
	}
	return grpc.NewClient("passthrough:///"+n.Etcd,
		grpc.WithTransportCredentials(security), grpc.WithAuthority(rig.ServerName(keyspace)), grpc.WithNoProxy(),
		grpc.WithChainUnaryInterceptor(l.cfg.tamperCalls...),
		grpc.WithChainStreamInterceptor(l.cfg.tamperStreams...),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff: backoff.Config{
				BaseDelay:  50 * time.Millisecond,
				Multiplier: 2,
				MaxDelay:   100 * time.Millisecond,
			},
			MinConnectTimeout: refusalTimeout,
		}))
}

// awaitReady waits while conn is being set up, and returns errNotSent unless it becomes ready. Call
// it before a request. gRPC does not distinguish a request that it never sent from an interrupted
// one, so without this check every write to a node that is down would have an unknown outcome.
func awaitReady(ctx context.Context, conn *grpc.ClientConn) error {
	for {
		switch state := conn.GetState(); state {
		case connectivity.Ready:
			return nil
		case connectivity.Idle, connectivity.Connecting:
			conn.Connect()
			if !conn.WaitForStateChange(ctx, state) {
				return fmt.Errorf("%w: %w", errNotSent, ctx.Err())
			}
		default:
			return fmt.Errorf("%w: no connection to %s", errNotSent, conn.Target())
		}
	}
}

// dialPinned returns a native client that reaches only node n. An ordinary client would go to
// the leader.
func (l *Load) dialPinned(ctx context.Context, n Node) (*client.Client, error) {
	addr, err := net.ResolveUDPAddr("udp", n.Native)
	if err != nil {
		return nil, err
	}
	socket, err := net.ListenUDP("udp", nil)
	if err != nil {
		return nil, err
	}
	return client.Dial(ctx, client.Config{
		Endpoints: []string{n.Native},
		TLS:       l.cfg.NativeTLS,
		Conn:      pinnedSocket{bufferedSocket: socket, only: addr},
	})
}

// pinnedSocket drops the datagrams for all addresses but one.
type pinnedSocket struct {
	bufferedSocket
	only *net.UDPAddr
}

// bufferedSocket is the part of a UDP socket that QUIC may see. If pinnedSocket had all methods of
// *net.UDPConn, QUIC would send through those, and bypass the filter in WriteTo.
type bufferedSocket interface {
	net.PacketConn
	SetReadBuffer(bytes int) error
	SetWriteBuffer(bytes int) error
}

// WriteTo sends p if it is for the one address. It drops any other datagram, and reports it
// as sent.
func (s pinnedSocket) WriteTo(p []byte, addr net.Addr) (int, error) {
	if to, ok := addr.(*net.UDPAddr); !ok || to.Port != s.only.Port || !to.IP.Equal(s.only.IP) {
		return len(p), nil
	}
	return s.bufferedSocket.WriteTo(p, addr)
}
