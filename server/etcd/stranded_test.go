package etcd_test

import (
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"

	"flotilla"
	"flotilla/epoch"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

func TestStrandedNodeEndsTheWatchesThatItCannotFeed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, c := t.Context(), etcdtest.Simulate(t, etcdtest.Options{})
		conn, n := c.Dial(1, "default"), c.Node(1)
		eventuallyEquals(t, nil, func() error { return tryPut(ctx, conn, "k", "v") })
		stream := mustValue(pb.NewWatchClient(conn).Watch(ctx))
		wantError(
			t,
			stream.Send(&pb.WatchRequest{
				RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("k")}},
			}),
			nil,
		)
		wantError(t, errOf(stream.Recv()), nil)
		requiring := metadata.AppendToOutgoingContext(
			ctx, rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader,
		)
		requireLeaderStream := mustValue(pb.NewWatchClient(conn).Watch(requiring))
		wantError(
			t,
			requireLeaderStream.Send(&pb.WatchRequest{
				RequestUnion: &pb.WatchRequest_CreateRequest{
					CreateRequest: &pb.WatchCreateRequest{Key: []byte("other")},
				},
			}),
			nil,
		)
		wantError(t, errOf(requireLeaderStream.Recv()), nil)

		n.Server.EndStranded() // a replica that serves needs no other node
		wantError(t, tryPut(ctx, conn, "k", "w"), nil)
		wantError(t, errOf(stream.Recv()), nil)

		id, _ := n.Host.View().Keyspace("default")
		n.Host.ReportDamage(id, errors.New("a bad read"))
		n.Server.EndStranded()
		wantCode(t, errOf(stream.Recv()), codes.Unavailable, "fallen behind")
		// after any other, clientv3 would silently resume at this node
		wantError(t, errOf(requireLeaderStream.Recv()), rpctypes.ErrGRPCNoLeader)
	})
}

// The node has no replica, and no other node answers it. That is all that a stranded node sees of
// the fence.
func TestNodeThatStaysBehindFailsItsCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		c := etcdtest.Simulate(t, etcdtest.Options{
			Nodes: 2, Host: func(c *flotilla.Config) { c.Replication = 1 },
			Server: func(c *etcd.Config) { c.ElectionTimeout = 100 * time.Millisecond },
		})
		c.Create("default")
		replicaNode := c.Leader("default")
		conn := c.Dial(3-replicaNode, "default")
		eventuallyEquals(t, nil, func() error { return tryPut(ctx, conn, "k", "v") })
		stream := mustValue(pb.NewWatchClient(conn).Watch(ctx))
		wantError(
			t,
			stream.Send(&pb.WatchRequest{
				RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("k")}},
			}),
			nil,
		)
		wantError(t, errOf(stream.Recv()), nil)

		// A node that is behind at every check, but makes progress, is not stranded.
		var checks atomic.Uint64
		server := c.Node(3 - replicaNode).Server
		server.SetEpochCheck(func() error {
			return &epoch.BehindError{Applied: epoch.Epoch(checks.Add(1)), Observed: 1 << 19}
		})
		eventuallyEquals(t, nil, func() error { return equal(min(checks.Load(), 3), 3) })
		wantError(t, tryPut(ctx, conn, "k", "w"), nil)
		wantError(t, errOf(stream.Recv()), nil)

		server.SetEpochCheck(func() error { return &epoch.BehindError{Applied: 8, Observed: 9} })
		wantCode(t, errOf(stream.Recv()), codes.Unavailable, "fallen behind")
		c.Kill(replicaNode)
		wantCode(
			t,
			errOf(pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte("k")})),
			codes.Unavailable,
			"fallen behind",
		)
	})
}
