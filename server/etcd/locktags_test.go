package etcd_test

import (
	"context"
	"testing"
	"testing/synctest"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"

	"flotilla"
	"flotilla/internal/format/mvccwire"
	"flotilla/server/etcd/etcdtest"
)

// With the tag of a lock request (mvccwire.ClaimMark), a user could have the replicas treat another
// user's lock as abandoned.
func TestAClientCannotTagALockRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, c := t.Context(), etcdtest.Simulate(t, etcdtest.Options{})
		c.Node(1).Server.SetProposer(
			func(ctx context.Context, g *flotilla.Group, command []byte) (flotilla.Result, error) {
				if tag, found := mvccwire.ReadClaimMark(command); found {
					t.Errorf("proposed the client's mark for %q", tag.Key)
				}
				return c.Node(1).Keyspaces.Propose(ctx, g, command)
			},
		)
		conn := c.Dial(1, "default")
		eventuallyEquals(t, nil, func() error { return tryPut(ctx, conn, "k", "old") })
		tag := mvccwire.ClaimMark{Request: 7, Key: []byte("another's lock")}
		put := &pb.RequestOp{
			Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte("k"), Value: []byte("new")}},
		}
		var request emptypb.Empty
		request.ProtoReflect().SetUnknown(append(
			tag.Append(tag.Append(nil)),
			mustValue(proto.Marshal(&pb.TxnRequest{Success: []*pb.RequestOp{put}}))...,
		))
		wantError(
			t,
			conn.Invoke(ctx, pb.KV_Txn_FullMethodName, &request, &pb.TxnResponse{}, grpc.WaitForReady(true)),
			nil,
		)
		if got := mustValue(valueAt(ctx, conn, "k")); got != "new" {
			t.Errorf("the key is %q", got)
		}
	})
}
