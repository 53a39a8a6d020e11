package bench

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

// dialOptions returns the gRPC options for a connection under load. If user is not empty, calls are
// made as that user.
func dialOptions(user, password string) []grpc.DialOption {
	options := []grpc.DialOption{grpc.WithIdleTimeout(0), grpc.WithUserAgent("flotilla-bench")}
	if user != "" {
		l := &login{user: user, password: password}
		options = append(options, grpc.WithUnaryInterceptor(l.callAsUser), grpc.WithStreamInterceptor(l.streamAsUser))
	}
	return options
}

// login authenticates the calls to one member of an etcd as one user. With etcd's Auth on, a client
// logs in with a password, gets a token, and sends that token with every call. login does this in
// two gRPC interceptors, so that the code that makes the calls need not know of it.
type login struct {
	user, password string
	// token is shared by the connections, because each login makes the server compute a slow bcrypt
	// hash. It is nil before the first login, and points to an empty string if the server has
	// Auth off.
	token     atomic.Pointer[string]
	loggingIn sync.Mutex
}

// callAsUser is the interceptor that adds the token to a call. It logs in if there is no token yet,
// or if the server refuses the token. A refused call has had no effect, so it is sent again.
func (l *login) callAsUser(
	ctx context.Context,
	method string,
	request, response any,
	conn *grpc.ClientConn,
	invoke grpc.UnaryInvoker,
	options ...grpc.CallOption,
) error {
	token := l.token.Load()
	if token != nil {
		err := invoke(withToken(ctx, token), method, request, response, conn, options...)
		if !errors.Is(err, rpctypes.ErrGRPCInvalidAuthToken) && !errors.Is(err, rpctypes.ErrGRPCAuthOldRevision) {
			return err
		}
	}
	if err := l.logIn(ctx, token, conn, invoke); err != nil {
		return err
	}
	return invoke(withToken(ctx, l.token.Load()), method, request, response, conn, options...)
}

// logIn gets a new token. refused is the token that the server has refused, or nil if there was
// none. If a concurrent call has replaced that token already, logIn does nothing.
func (l *login) logIn(ctx context.Context, refused *string, conn *grpc.ClientConn, invoke grpc.UnaryInvoker) error {
	l.loggingIn.Lock()
	defer l.loggingIn.Unlock()
	if l.token.Load() != refused {
		return nil
	}

	var r pb.AuthenticateResponse
	err := invoke(
		ctx,
		pb.Auth_Authenticate_FullMethodName,
		&pb.AuthenticateRequest{Name: l.user, Password: l.password},
		&r,
		conn,
	)
	if err != nil && !errors.Is(err, rpctypes.ErrGRPCAuthNotEnabled) {
		return err
	}
	l.token.Store(&r.Token)
	return nil
}

// streamAsUser is the interceptor that adds the token to a stream. It first sends an empty
// transaction, which passes through callAsUser and so renews a token that has expired. That is
// needed because opening a stream does not fail with an expired token. Only the watches on it would
// be cancelled later.
func (l *login) streamAsUser(
	ctx context.Context,
	desc *grpc.StreamDesc,
	conn *grpc.ClientConn,
	method string,
	open grpc.Streamer,
	options ...grpc.CallOption,
) (grpc.ClientStream, error) {
	// Ignore the error: if the server is down, opening the stream fails too.
	_, _ = pb.NewKVClient(conn).Txn(ctx, &pb.TxnRequest{})
	return open(withToken(ctx, l.token.Load()), desc, conn, method, options...)
}

func withToken(ctx context.Context, token *string) context.Context {
	if token == nil || *token == "" {
		return ctx
	}
	return metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, *token)
}
