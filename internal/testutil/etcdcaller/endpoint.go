package etcdcaller

import (
	"cmp"
	"context"
	"crypto/tls"
	"net"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"flotilla/server/etcd/etcdtest"
)

// Endpoint says how a test's client reaches one port of a node in a test cluster. TLS is the
// client's configuration, or nil for a connection without TLS.
type Endpoint struct {
	Cluster *etcdtest.Cluster
	Addr    string
	TLS     *tls.Config
}

// At returns the endpoint at addr for a client with the configuration conf.
func At(c *etcdtest.Cluster, addr string, conf *tls.Config) Endpoint {
	return Endpoint{Cluster: c, Addr: addr, TLS: conf}
}

// Dial returns a gRPC connection to d.Addr, which is closed when the test ends. If host is not
// empty, the client presents it as the server's name (gRPC's authority), in place of the address.
func (d Endpoint) Dial(t *testing.T, host string) *grpc.ClientConn {
	security := insecure.NewCredentials()
	if d.TLS != nil {
		security = credentials.NewTLS(d.TLS)
	}
	options := []grpc.DialOption{grpc.WithTransportCredentials(security), grpc.WithContextDialer(d.Cluster.DialTCP)}
	if host != "" {
		options = append(options, grpc.WithAuthority(host))
	}
	conn := mustValue(grpc.NewClient("passthrough:///"+d.Addr, options...))
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// DialHTTP1 returns a dial function for an http.Transport. The function ignores the address that it
// is given, and connects to d.Addr. If d.TLS is set, it also does the TLS handshake, with host as
// the server's name, or with the host of d.Addr if host is empty.
func (d Endpoint) DialHTTP1(host string) func(context.Context, string, string) (net.Conn, error) {
	return func(ctx context.Context, _, _ string) (net.Conn, error) {
		conn, err := d.Cluster.DialTCP(ctx, d.Addr)
		if err != nil || d.TLS == nil {
			return conn, err
		}
		conf := d.TLS.Clone()
		address, _, _ := net.SplitHostPort(d.Addr)
		conf.ServerName = cmp.Or(host, address)
		secure := tls.Client(conn, conf)
		// Shake hands now. Otherwise a reader and a writer would contend for the handshake's mutex,
		// and a goroutine that waits for a mutex stops simulated time.
		return secure, secure.Handshake()
	}
}
