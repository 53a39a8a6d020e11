package etcdclient

import (
	"crypto/tls"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
)

// Endpoint is one keyspace at one node, or one member of an etcd. Both are dialled by the same
// code, so that bench favours neither.
type Endpoint struct {
	// Addr is where it is dialled, and Authority is the host name in its requests and in the TLS
	// handshake.
	Addr, Authority string
	TLS             *tls.Config // nil for plain text
	// Options are added to those of every connection.
	Options []grpc.DialOption
	// isGuess says that neither the user nor the cluster has named Addr.
	isGuess bool
	// certErr is why the node's certificate was refused at the last handshake. gRPC passes on only
	// the text of that error.
	certErr atomic.Pointer[error]
}

// Dial returns a connection, which connects at its first call and stays with this endpoint.
func (e *Endpoint) Dial() (*grpc.ClientConn, error) {
	security := insecure.NewCredentials()
	if e.TLS != nil {
		security = credentials.NewTLS(e.TLS)
	}
	e.certErr.Store(nil)
	common := []grpc.DialOption{
		grpc.WithTransportCredentials(security),
		grpc.WithAuthority(e.Authority),
		grpc.WithNoProxy(),
	}
	return grpc.NewClient("passthrough:///"+e.Addr, append(common, e.Options...)...)
}

// WithConn runs do with a connection of its own.
func (e *Endpoint) WithConn(do func(*grpc.ClientConn) error) error {
	conn, err := e.Dial()
	if err != nil {
		return err
	}
	defer conn.Close()
	return do(conn)
}
