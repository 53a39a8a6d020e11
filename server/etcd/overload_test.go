//go:build integration

package etcd_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla"
	"flotilla/internal/testutil/etcdcaller"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

// wantRetried fails unless etcd's Go client would try again after err. It loses the code of an
// error whose text it knows.
func wantRetried(t *testing.T, err error) {
	t.Helper()
	if status.Code(rpctypes.Error(err)) != codes.Unavailable {
		t.Errorf("a client takes %v as final", err)
	}
}

func TestNodesShareTheHashesOfConcurrentLogins(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const users = 12
		var link lossySocket
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 3, Host: func(cfg *flotilla.Config) {
			if cfg.NodeID == 3 {
				link.PacketConn, cfg.Conn = cfg.Conn, &link
			}
		}})
		var hashes atomic.Int64
		var failing atomic.Bool
		for id := range flotilla.NodeID(3) {
			c.Node(id + 1).Server.BeforeEachHash(func() {
				hashes.Add(1)
				time.Sleep(100 * time.Millisecond)
				link.dropAll.Store(failing.Load())
			})
		}

		enableAuth(t, c, "default")
		logInAll := func(prefix string, nodes ...flotilla.NodeID) {
			for i := range users {
				etcdcaller.AddUser(t, c.Node(1), c.Create("default"), fmt.Sprint(prefix, i))
			}
			var all sync.WaitGroup
			defer all.Wait()
			for _, node := range nodes {
				conn := c.Dial(node, "default")
				for i := range 3 * users {
					user := fmt.Sprint(prefix, i%users)
					all.Go(func() { wantError(t, errOf(logIn(t.Context(), conn, user, passwordOf(user))), nil) })
				}
			}
		}
		logInAll("a", 1, 2, 3)
		if hashes.Load() >= 2*users { // a node that is still idle hashes for itself
			t.Errorf("three nodes computed %d hashes for %d users", hashes.Load(), users)
		}
		failing.Store(true) // node 3 stops responding while it checks a password
		logInAll("b", 1, 2)
	})
}

func TestATokenInUseWorksAtTheNextNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, c := t.Context(), etcdtest.Simulate(t, etcdtest.Options{Nodes: 3, Host: func(cfg *flotilla.Config) {
			// fewer beacons to simulate
			cfg.Heartbeat, cfg.ElectionTimeout = 500*time.Millisecond, 2500*time.Millisecond
		}})
		enableAuth(t, c, "default", "app")
		first := c.Dial(1, "default")
		used := withToken(ctx, mustValue(logIn(ctx, first, "app", passwordOf("app"))))
		idle := withToken(ctx, mustValue(logIn(ctx, first, "root", passwordOf("root"))))
		renewals := mustValue(idleStream(used, first))
		for range 3 {
			time.Sleep(101 * time.Second)
			wantError(t, renewals.Send(&pb.LeaseKeepAliveRequest{ID: 1}), nil)
			mustValue(renewals.Recv())
		}

		readAt := func(as context.Context, node flotilla.NodeID) (err error) {
			conn := c.Dial(node, "default")
			for range 30 {
				_, err = valueAt(as, conn, "app/k")
				if status.Code(err) != codes.Unavailable {
					break
				}
				time.Sleep(time.Second)
			}
			return err
		}
		c.Kill(1)
		wantError(t, readAt(used, 2), nil)
		wantError(t, readAt(idle, 2), rpctypes.ErrGRPCInvalidAuthToken)
		time.Sleep(2 * time.Second) // node 1 misses the announcement of that use
		c.Restart(1)
		wantError(t, readAt(used, 1), nil)

		for node := flotilla.NodeID(1); node <= 3; node++ { // a rolling restart between two uses
			c.Kill(node)
			c.Restart(node)
			time.Sleep(3 * time.Second)
		}
		wantError(t, readAt(used, 3), nil)
		wantError(t, readAt(idle, 3), rpctypes.ErrGRPCInvalidAuthToken)
	})
}

func TestALoginWithoutALeaderEndsNoWatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 3})
		enableAuth(t, c, "default")
		c.Kill(2)
		c.Kill(3)
		wantRetried(t, errOf(logIn(t.Context(), c.Dial(1, "default"), "root", passwordOf("root"))))
	})
}

func TestAnOverloadedNodeCancelsNoWatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Server: func(c *etcd.Config) { c.Limits.Calls = 2 }})
		stream := mustValue(pb.NewWatchClient(c.Dial(1, "default")).Watch(t.Context()))
		for {
			wantError(
				t,
				stream.Send(&pb.WatchRequest{
					RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{}},
				}),
				nil,
			)
			if response, err := stream.Recv(); err != nil || response.Canceled {
				wantRetried(t, err)
				return
			}
		}
	})
}
