package bench

import (
	"context"
	"crypto/tls"
	"errors"
	"sync"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
)

// benchEndpoint is one server of one tenant. Keyspaces and etcds are dialled by the same code, so that the client favours neither.
// A connection stays with its server, because a failover would hide a failure from the result.
type benchEndpoint struct {
	addr, authority string
	tls             *tls.Config // nil for plain text
	user, password  string
	// metrics is nil unless this is a member of an etcd whose metrics are read at the same URL.
	metrics *meteredServer

	// token is shared by the connections, because each login costs the server a bcrypt hash. It is empty while Auth is off.
	token     atomic.Pointer[string]
	loggingIn sync.Mutex
}

// dial returns a connection, which connects at its first call.
func (e *benchEndpoint) dial() (*grpc.ClientConn, error) {
	security := insecure.NewCredentials()
	if e.tls != nil {
		security = credentials.NewTLS(e.tls)
	}
	options := []grpc.DialOption{
		grpc.WithTransportCredentials(security), grpc.WithAuthority(e.authority), grpc.WithNoProxy(), grpc.WithIdleTimeout(0),
		grpc.WithUserAgent("flotilla-bench"),
	}
	if e.user != "" {
		options = append(options, grpc.WithUnaryInterceptor(e.callAsUser), grpc.WithStreamInterceptor(e.streamAsUser))
	}
	return grpc.NewClient("passthrough:///"+e.addr, options...)
}

// visit runs do with a connection of its own.
func (e *benchEndpoint) visit(do func(*grpc.ClientConn) error) error {
	conn, err := e.dial()
	if err != nil {
		return err
	}
	defer conn.Close()
	return do(conn)
}

// callAsUser logs in if there is no token, or if the server refuses it. A refused call has had no effect, so it is sent again.
func (e *benchEndpoint) callAsUser(
	ctx context.Context, method string, request, response any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption,
) error {
	token := e.token.Load()
	if token != nil {
		err := invoke(withToken(ctx, token), method, request, response, conn, options...)
		if !errors.Is(err, rpctypes.ErrGRPCInvalidAuthToken) && !errors.Is(err, rpctypes.ErrGRPCAuthOldRevision) {
			return err
		}
	}
	if err := e.logIn(ctx, token, conn, invoke); err != nil {
		return err
	}
	return invoke(withToken(ctx, e.token.Load()), method, request, response, conn, options...)
}

// logIn replaces the token, unless another call has replaced the refused one already.
func (e *benchEndpoint) logIn(ctx context.Context, refused *string, conn *grpc.ClientConn, invoke grpc.UnaryInvoker) error {
	e.loggingIn.Lock()
	defer e.loggingIn.Unlock()
	if e.token.Load() != refused {
		return nil
	}
	var r pb.AuthenticateResponse
	err := invoke(ctx, pb.Auth_Authenticate_FullMethodName, &pb.AuthenticateRequest{Name: e.user, Password: e.password}, &r, conn)
	if err != nil && !errors.Is(err, rpctypes.ErrGRPCAuthNotEnabled) {
		return err
	}
	e.token.Store(&r.Token)
	return nil
}

// streamAsUser makes a small call first, which renews a token that has expired. A stream would report that only by ending its watches.
func (e *benchEndpoint) streamAsUser(
	ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer, options ...grpc.CallOption,
) (grpc.ClientStream, error) {
	_, _ = pb.NewKVClient(conn).Txn(ctx, &pb.TxnRequest{}) // if the server is down, opening fails too
	return open(withToken(ctx, e.token.Load()), desc, conn, method, options...)
}

func withToken(ctx context.Context, token *string) context.Context {
	if token == nil || *token == "" {
		return ctx
	}
	return metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, *token)
}
