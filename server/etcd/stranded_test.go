package etcd_test

import (
	"errors"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"

	"flotilla/server/etcd/etcdtest"
)

func TestStrandedNodeEndsTheWatchesThatItCannotFeed(t *testing.T) {
	t.Parallel()
	ctx, c := t.Context(), etcdtest.Start(t, etcdtest.Options{})
	conn, n := c.Dial(1, "default"), c.Node(1)
	comesTo(t, nil, func() error { return tryPut(ctx, conn, "k", "v") })
	stream := sure(pb.NewWatchClient(conn).Watch(ctx))
	wantError(t, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("k")}}}), nil)
	wantError(t, errOf(stream.Recv()), nil)
	requiring := metadata.AppendToOutgoingContext(ctx, rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader)
	led := sure(pb.NewWatchClient(conn).Watch(requiring))
	wantError(t, led.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("other")}}}), nil)
	wantError(t, errOf(led.Recv()), nil)

	n.Server.EndStranded() // a replica that serves needs no other node
	wantError(t, tryPut(ctx, conn, "k", "w"), nil)
	wantError(t, errOf(stream.Recv()), nil)

	id, _ := n.Host.View().Keyspace("default")
	n.Host.ReportDamage(id, errors.New("a bad read"))
	n.Server.EndStranded()
	wantCode(t, errOf(stream.Recv()), codes.Unavailable, "fallen behind")
	wantError(t, errOf(led.Recv()), rpctypes.ErrGRPCNoLeader) // after any other, clientv3 would silently resume at this node
}
