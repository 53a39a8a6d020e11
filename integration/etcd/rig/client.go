package rig

import (
	"context"
	"crypto/tls"
	"fmt"
	"math"
	"path/filepath"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"flotilla/integration/internal/testbed"
	"flotilla/internal/testutil/poll"
)

// This file connects tests to a keyspace, in two ways. Client, ClientAs and Cluster.Connect return
// etcd's own client, which retries calls and rewrites errors. The function and the method Dial
// return a bare gRPC connection, which does neither. The functions use no TLS. The methods of
// Cluster use it if the cluster was started with the option Secure, and then present the
// administrator's certificate.
//
// ServerName returns the host name by which a client selects a keyspace.
func ServerName(keyspace string) string { return keyspace + testbed.Domain }

// dialOptions returns the options that select the keyspace, and make a connection find a restarted
// node soon.
func dialOptions(keyspace string) []grpc.DialOption {
	return []grpc.DialOption{
		grpc.WithAuthority(ServerName(keyspace)),
		grpc.WithNoProxy(),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff: backoff.Config{
				BaseDelay:  20 * time.Millisecond,
				Multiplier: 1.5,
				MaxDelay:   200 * time.Millisecond,
			},
			MinConnectTimeout: Timeout,
		}),
	}
}

// Client connects etcd's client to a keyspace, without TLS.
func Client(keyspace string, endpoints ...string) (*clientv3.Client, error) {
	return ClientAs("", "", keyspace, endpoints...)
}

// ClientAs is like Client, but logs in as user, unless that is empty.
func ClientAs(user, password, keyspace string, endpoints ...string) (*clientv3.Client, error) {
	return newClient(nil, user, password, keyspace, endpoints)
}

// Connect is like ClientAs, but uses TLS if the cluster is Secure.
func (c *Cluster) Connect(user, password, keyspace string, endpoints ...string) (*clientv3.Client, error) {
	secure, err := c.clientTLS(keyspace)
	if err != nil {
		return nil, err
	}
	return newClient(secure, user, password, keyspace, endpoints)
}

// clientTLS returns the TLS configuration with the administrator's certificate, or nil if the
// cluster is not Secure.
func (c *Cluster) clientTLS(keyspace string) (*tls.Config, error) {
	if !c.Secure {
		return nil, nil
	}
	return ClientTLS(c.AdminCertificate(), ServerName(keyspace))
}

func newClient(secure *tls.Config, user, password, keyspace string, endpoints []string) (*clientv3.Client, error) {
	cfg := Config(secure, keyspace, endpoints...)
	cfg.Username, cfg.Password = user, password
	return clientv3.New(cfg)
}

// Config returns the configuration with which etcd's client reaches a keyspace. secure is nil for a
// port without TLS.
func Config(secure *tls.Config, keyspace string, endpoints ...string) clientv3.Config {
	return clientv3.Config{
		Endpoints:   endpoints,
		TLS:         secure,
		DialOptions: dialOptions(keyspace),
		Logger:      zap.NewNop(),
	}
}

// AddUser adds a user with a role of the same name, which has the given right to the keys below
// prefix. With an empty prefix, the role gets no right. That suits root, which needs none. With an
// empty password, the user can authenticate only by certificate.
func AddUser(
	ctx context.Context,
	auth clientv3.Auth,
	name, password, prefix string,
	right clientv3.PermissionType,
) error {
	options := &clientv3.UserAddOptions{NoPassword: password == ""}
	if _, err := auth.UserAddWithOptions(ctx, name, password, options); err != nil {
		return err
	}
	if _, err := auth.RoleAdd(ctx, name); err != nil {
		return err
	}
	if prefix != "" {
		_, err := auth.RoleGrantPermission(ctx, name, prefix, clientv3.GetPrefixRangeEnd(prefix), right)
		if err != nil {
			return err
		}
	}
	_, err := auth.UserGrantRole(ctx, name, name)
	return err
}

// EnableAuth adds the user root, and turns etcd's authentication on.
func EnableAuth(ctx context.Context, auth clientv3.Auth, rootPassword string) error {
	if err := AddUser(ctx, auth, "root", rootPassword, "", 0); err != nil {
		return err
	}
	_, err := auth.AuthEnable(ctx)
	return err
}

// ClientTLS loads a client certificate from dir as etcd's tools do. serverName may be empty.
func ClientTLS(dir, serverName string) (*tls.Config, error) {
	return transport.TLSInfo{
		TrustedCAFile: filepath.Join(dir, "ca.crt"),
		CertFile:      filepath.Join(dir, "client.crt"),
		KeyFile:       filepath.Join(dir, "client.key"),
		ServerName:    serverName,
	}.ClientConfig()
}

// Dial returns a bare connection to a keyspace, without TLS. Its calls wait until the connection
// is up.
func Dial(keyspace, endpoint string) (*grpc.ClientConn, error) {
	return dial(nil, keyspace, endpoint)
}

// Dial is like the function Dial, but uses TLS if the cluster is Secure.
func (c *Cluster) Dial(keyspace, endpoint string, more ...grpc.DialOption) (*grpc.ClientConn, error) {
	secure, err := c.clientTLS(keyspace)
	if err != nil {
		return nil, err
	}
	return dial(secure, keyspace, endpoint, more...)
}

func dial(secure *tls.Config, keyspace, endpoint string, more ...grpc.DialOption) (*grpc.ClientConn, error) {
	security := insecure.NewCredentials()
	if secure != nil {
		security = credentials.NewTLS(secure)
	}
	return grpc.NewClient("passthrough:///"+endpoint, append(append(dialOptions(keyspace), more...),
		grpc.WithTransportCredentials(security),
		grpc.WithDefaultCallOptions(grpc.WaitForReady(true), grpc.MaxCallRecvMsgSize(math.MaxInt32)))...)
}

// Wait blocks until every node has answered a linearizable read of the keyspace "default". If
// authentication is on, ctx must carry a login token.
func (c *Cluster) Wait(ctx context.Context) error {
	secure, err := c.clientTLS(Default)
	if err != nil {
		return err
	}

	for _, m := range c.Members {
		conn, err := dial(secure, Default, m.Addr)
		if err != nil {
			return err
		}
		err = Eventually(ctx, func(ctx context.Context) error {
			_, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte("health")})
			return err
		})
		_ = conn.Close()
		if err != nil {
			return fmt.Errorf("node %d: %w", m.ID, err)
		}
	}
	return nil
}

// Eventually calls try until it succeeds. After Timeout it returns the last error.
func Eventually(ctx context.Context, try func(context.Context) error) error {
	return poll.Every(20*time.Millisecond).For(Timeout).Retry(ctx, try)
}
