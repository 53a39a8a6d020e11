//go:build integration

package etcd_test

import (
	"testing"
	"testing/synctest"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"

	"flotilla"
	"flotilla/server/etcd/etcdtest"
	"flotilla/server/link/source"
)

func TestOnlyALinkReadsThePresentOfAFencedKeyspace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, ctx := etcdtest.Simulate(t, etcdtest.Options{Nodes: 3}), t.Context()
		first := newLeaseClient(t, cluster, 1)
		ttls := []int64{30, 3600} // one is renewed in the leader's memory, and one in the log
		for _, ttl := range ttls {
			first.grant(ttl, ttl)
		}

		mustValue(first.Put(ctx, &pb.PutRequest{Key: []byte("lock"), Lease: 30}))
		for action, want := range []error{
			pb.AlarmRequest_ACTIVATE:   rpctypes.ErrGRPCCorrupt,
			pb.AlarmRequest_DEACTIVATE: nil,
		} {
			request := &pb.AlarmRequest{
				Action:   pb.AlarmRequest_AlarmAction(action),
				MemberID: 7,
				Alarm:    pb.AlarmType_CORRUPT,
			}
			mustValue(pb.NewMaintenanceClient(cluster.Dial(1, "default")).Alarm(ctx, request))
			for node := range flotilla.NodeID(3) {
				c := newLeaseClient(t, cluster, node+1)
				for _, id := range ttls {
					stream := mustValue(c.LeaseKeepAlive(ctx))
					wantError(t, stream.Send(&pb.LeaseKeepAliveRequest{ID: id}), nil)
					_, err := stream.Recv()
					wantError(t, err, want)
				}
				_, err := c.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: 30})
				wantError(t, err, want)
				_, err = c.Range(ctx, &pb.RangeRequest{Key: []byte("lock")})
				wantError(t, err, want)
				_, err = c.Range(ctx, &pb.RangeRequest{Key: []byte("absent")})
				wantError(t, err, want)
				mustValue(c.Range(ctx, &pb.RangeRequest{Key: []byte("lock"), Serializable: true}))

				asLink := metadata.AppendToOutgoingContext(ctx, source.LinkHeader, "true")
				mustValue(c.LeaseTimeToLive(asLink, &pb.LeaseTimeToLiveRequest{ID: 30}))
				mustValue(c.LeaseLeases(asLink, &pb.LeaseLeasesRequest{}))
				mustValue(c.Range(asLink, &pb.RangeRequest{Key: []byte("lock")}))
				mustValue(c.Range(asLink, &pb.RangeRequest{Key: []byte("absent")}))
			}
		}
	})
}
