package etcd_test

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla/internal/testutil/etcdcaller"
	"flotilla/quictransport/pki"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

// passwordCluster returns a cluster that accepts clients without a certificate, and a function that
// connects such a client.
func passwordCluster(t *testing.T) (*etcdtest.Cluster, func() *grpc.ClientConn) {
	c := etcdtest.Simulate(t, etcdtest.Options{TLS: true, Server: func(c *etcd.Config) { c.Passwords = true }})
	return c, func() *grpc.ClientConn { return etcdcaller.At(c, c.Node(1).Addr, c.AnonymousTLS()).Dial(t, "") }
}

func TestCloseDisconnectsOnlyThoseWhoNeededTheKeyspaceOpen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, dial := passwordCluster(t)
		ctx, owner := t.Context(), c.Dial(1, "default")
		addWatch := func(w pb.Watch_WatchClient) bool {
			_ = w.Send(&pb.WatchRequest{
				RequestUnion: &pb.WatchRequest_CreateRequest{
					CreateRequest: &pb.WatchCreateRequest{Key: []byte("app/k")},
				},
			})
			r, err := w.Recv()
			return err == nil && !r.Canceled
		}
		watch := func(ctx context.Context, conn *grpc.ClientConn) pb.Watch_WatchClient {
			w := mustValue(pb.NewWatchClient(conn).Watch(ctx))
			if !addWatch(w) {
				t.Fatal("the watch is refused")
			}
			return w
		}
		closeAndWrite := func() {
			c.SetOpen("default", false)
			time.Sleep(time.Second)
			wantError(t, tryPut(ctx, owner, "app/k", "v"), nil)
		}
		c.SetOpen("default", true)
		early, mixed := dial(), dial()
		eventuallyEquals(t, nil, func() error { return tryPut(ctx, early, "k", "v") })
		anonymous := watch(ctx, mixed)
		enableAuth(t, c, "default", "app")
		app := withToken(ctx, mustValue(logIn(ctx, early, "app", passwordOf("app"))))
		wantError(t, tryPut(app, mixed, "app/other", "v"), nil)
		loggedIn := []pb.Watch_WatchClient{watch(app, early), watch(app, dial())}
		closeAndWrite()
		for _, w := range loggedIn {
			wantError(t, errOf(w.Recv()), nil)
		}

		if errOf(anonymous.Recv()) == nil {
			t.Error("a watch without a login goes on, because its connection has logged in since")
		}

		mustValue(pb.NewAuthClient(owner).AuthDisable(ctx, &pb.AuthDisableRequest{}))
		if addWatch(loggedIn[0]) {
			t.Error("a stream from before the close still takes the keyspace for open")
		}

		c.SetOpen("default", true)
		ended := watch(app, dial())
		closeAndWrite()
		if errOf(ended.Recv()) == nil {
			t.Error("a token that has ended keeps a watch alive")
		}
	})
}

func TestAuthDisableDoesNotLockItsCallerOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, dial := passwordCluster(t)
		enableAuth(t, c, "default")
		conn := dial()
		root := withToken(t.Context(), mustValue(logIn(t.Context(), conn, "root", passwordOf("root"))))
		_, err := pb.NewAuthClient(conn).AuthDisable(root, &pb.AuthDisableRequest{})
		if status.Code(err) != codes.FailedPrecondition || !strings.Contains(err.Error(), "keyspace open") {
			t.Errorf("at a closed keyspace: %v", err)
		}
		wantError(t, tryPut(root, conn, "k", "v"), nil)
		c.SetOpen("default", true)
		mustValue(pb.NewAuthClient(conn).AuthDisable(root, &pb.AuthDisableRequest{}))
		wantError(t, tryPut(root, conn, "k", "v"), nil)
	})
}

func TestAProxyHasOnlyTheRightsOfALogin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := passwordCluster(t)
		rights := pki.Rights{Scope: pki.ScopeProxy, Keyspace: "default"}
		ctx := t.Context()
		proxy := c.Dial(1, "default", etcdtest.WithTLS(c.ClientTLS(rights)))
		eventuallyEquals(t, nil, func() error { return tryPut(ctx, proxy, "k", "v") })
		enableAuth(t, c, "default", "app")
		wantError(t, tryPut(ctx, proxy, "app/k", "v"), rpctypes.ErrGRPCUserEmpty)
		app := withToken(ctx, mustValue(logIn(ctx, proxy, "app", passwordOf("app"))))
		wantError(t, tryPut(app, proxy, "app/k", "v"), nil)
		wantError(t, tryPut(app, proxy, "k", "v"), rpctypes.ErrGRPCPermissionDenied)
	})
}
