package etcd_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla/internal/testutil/etcdcaller"
	"flotilla/internal/testutil/poll"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

// enableAuth adds root and the users, who may read and write below their names, and switches
// Auth on.
func enableAuth(t testing.TB, c *etcdtest.Cluster, keyspace string, users ...string) {
	t.Helper()
	etcdcaller.EnableAuth(t, c.Node(1), c.Create(keyspace), c.Dial(1, keyspace), users...)
}

func logIn(ctx context.Context, conn *grpc.ClientConn, name, password string) (string, error) {
	response, err := pb.NewAuthClient(conn).Authenticate(ctx, &pb.AuthenticateRequest{Name: name, Password: password})
	return response.GetToken(), err
}

func valueAt(ctx context.Context, conn *grpc.ClientConn, key string) (string, error) {
	response, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte(key)})
	if err != nil || len(response.Kvs) == 0 {
		return "", err
	}
	return string(response.Kvs[0].Value), nil
}

// smallNode lets one keyspace hold 21 MiB.
const smallNode = 128 << 20

// errBusy is how a limit refuses a login, a stream or a read.
var errBusy = status.Error(codes.Unavailable, "flotilla: too many requests")

// retryUntilOK repeats a call until it succeeds, which waits out elections.
var retryUntilOK = poll.Every(20 * time.Millisecond).For(time.Minute).Must

func equal[T comparable](got, want T) error {
	if got != want {
		return fmt.Errorf("got %v, want %v", got, want)
	}
	return nil
}

// anotherPort serves a node's keyspaces on one more port.
func anotherPort(t *testing.T, c *etcdtest.Cluster, n *etcdtest.Node, cfg etcd.Config) etcdcaller.Endpoint {
	s := mustValue(etcd.Serve(c.Listen(), n.Keyspaces, cfg))
	t.Cleanup(func() {
		ended, cancel := context.WithCancel(context.Background())
		cancel()
		_ = s.Close(ended)
	})
	return etcdcaller.Endpoint{Cluster: c, Addr: s.Addr()}
}

func nested(txn *pb.TxnRequest) []*pb.RequestOp {
	return []*pb.RequestOp{{Request: &pb.RequestOp_RequestTxn{RequestTxn: txn}}}
}
