package etcd_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/emptypb"

	"flotilla"
	"flotilla/server/etcd/etcdtest"
)

// inBackground runs f until all goroutines are blocked, and returns a channel for its error.
func inBackground(f func() error) <-chan error {
	done := make(chan error, 1)
	go func() { done <- f() }()
	synctest.Wait()
	return done
}

// etcd's clients repeat no write, so a node that stops must not give one up that could succeed.
func TestCloseLetsAWriteWaitForItsLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, c := t.Context(), etcdtest.Simulate(t, etcdtest.Options{})
		node := c.Node(1)
		elected := time.Now().Add(time.Minute)
		node.Server.SetProposer(func(ctx context.Context, g *flotilla.Group, command []byte) (flotilla.Result, error) {
			if time.Now().Before(elected) {
				return flotilla.Result{}, &flotilla.Error{Code: flotilla.CodeNoLeader}
			}
			return node.Keyspaces.Propose(ctx, g, command)
		})
		conn := c.Dial(1, "default")
		time.Sleep(time.Until(elected) - 500*time.Millisecond)

		put := inBackground(func() error { return tryPut(ctx, conn, "k", "v") })
		time.Sleep(200 * time.Millisecond)
		wantError(t, node.Server.Close(ctx), nil)
		wantError(t, <-put, nil)
	})
}

func TestCloseGivesALockAMomentButEndsStreamsAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, c := t.Context(), etcdtest.Simulate(t, etcdtest.Options{Nodes: 3})
		stopping, staying := c.Dial(1, "default"), c.Dial(2, "default")
		eventuallyEquals(t, nil, func() error { return tryPut(ctx, stopping, "k", "v") })
		lock := func(conn *grpc.ClientConn, name string, lease int64) error {
			request := &pb.LeaseGrantRequest{ID: lease, TTL: 600}
			if _, err := pb.NewLeaseClient(conn).LeaseGrant(ctx, request); err != nil {
				return err
			}
			// A LockRequest has the fields of this message: a name, and a number for the lease.
			named := &mvccpb.KeyValue{Key: []byte(name), CreateRevision: lease}
			return conn.Invoke(ctx, "/v3lockpb.Lock/Lock", named, &emptypb.Empty{})
		}
		wantError(t, lock(staying, "released", 1), nil)
		wantError(t, lock(staying, "kept", 2), nil)
		released := inBackground(func() error { return lock(stopping, "released", 3) })
		kept := inBackground(func() error { return lock(stopping, "kept", 4) })
		stream := mustValue(idleStream(ctx, stopping))
		time.Sleep(time.Second)

		server := c.Node(1).Server
		began := time.Now()
		closed := inBackground(func() error { return server.Close(ctx) })
		wantError(t, errOf(stream.Recv()), rpctypes.ErrGRPCStopped)
		if took := time.Since(began); took > 100*time.Millisecond {
			t.Errorf("the stream has ended after %v", took)
		}

		time.Sleep(300 * time.Millisecond)
		mustValue(pb.NewLeaseClient(staying).LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: 1}))
		wantError(t, <-released, nil)
		wantError(t, <-kept, rpctypes.ErrGRPCStopped)
		wantError(t, <-closed, nil)
		waiting := &pb.RangeRequest{Key: []byte("kept/4")}
		if mustValue(pb.NewKVClient(staying).Range(ctx, waiting)).Count > 0 {
			t.Error("the key of the request that was given up is still in the queue")
		}
	})
}
