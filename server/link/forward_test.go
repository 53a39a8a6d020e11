package link_test

import (
	"context"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"flotilla"
	"flotilla/server/link"
)

// forwarding runs a test with a keyspace that forwards. The key "k" has version 1.
func forwarding(t *testing.T, nodes int, test func(*testing.T, *testCluster)) {
	simulate(t, nodes, func(t *testing.T, w *testCluster) {
		w.put("k", "")
		w.follow(link.Options{Forward: true})
		w.awaitEqual()
		test(t, w)
	})
}

var (
	putK = &pb.PutRequest{Key: []byte("k")}
	getK = &pb.RangeRequest{Key: []byte("k")}
)

func errorOf(_ any, err error) error { return err }

func (w *testCluster) readK(c etcdClient, request *pb.RangeRequest) *mvccpb.KeyValue {
	w.t.Helper()
	r, err := c.Range(w.t.Context(), request)
	w.ok(r, err)
	return r.Kvs[0]
}

func (c etcdClient) keepAliveOnce(ctx context.Context, lease int64) (ttl int64, _ error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := c.LeaseKeepAlive(ctx)
	if err != nil {
		return 0, err
	}
	_ = stream.Send(&pb.LeaseKeepAliveRequest{ID: lease}) // Recv has the error
	r, err := stream.Recv()
	return r.GetTTL(), err
}

func TestEveryNodeForwards(t *testing.T) {
	forwarding(t, 4, func(t *testing.T, w *testCluster) { // one node has no replica
		ctx := t.Context()
		for node := flotilla.NodeID(1); node <= 4; node++ {
			c, lease := w.client(node, "copy"), int64(node)
			watch, err := c.Watch(ctx)
			w.ok(watch, err)
			direct := w.put("k", "direct")
			w.ok(nil, watch.Send(&pb.WatchRequest{
				RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("x")}},
			}))
			created, err := watch.Recv()
			w.ok(created, err)
			if created.Header.Revision != direct {
				t.Fatalf("node %d: a new watch begins after revision %d, want %d",
					node, created.Header.Revision, direct)
			}
			if w.put("k", "direct") != w.readK(c, getK).ModRevision {
				t.Fatalf("node %d: a read misses a write to the source", node)
			}

			w.ok(c.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: lease, TTL: 30}))
			put, err := c.Put(ctx, &pb.PutRequest{
				Key:    putK.Key,
				Value:  make([]byte, 70<<10),
				Lease:  lease,
				PrevKv: true,
			})
			w.ok(put, err)
			if put.Header.ClusterId != created.Header.ClusterId ||
				put.Header.MemberId != uint64(node) ||
				string(put.PrevKv.Value) != "direct" {
				t.Fatalf("node %d answers %v", node, put)
			}
			if w.readK(c, &pb.RangeRequest{Key: putK.Key, Serializable: true}).ModRevision != put.Header.Revision {
				t.Fatalf("node %d: a client does not read its own write", node)
			}

			w.ok(c.Compact(ctx, &pb.CompactionRequest{Revision: put.Header.Revision}))
			for _, side := range []etcdClient{c, w.source} {
				w.wantErrorWith("compacted", errorOf(side.Range(ctx, &pb.RangeRequest{
					Key:      putK.Key,
					Revision: direct,
				})))
			}

			ttl, err := c.keepAliveOnce(ctx, lease)
			time.Sleep(1500 * time.Millisecond)
			left, _ := c.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: lease, Keys: true})
			all, _ := c.LeaseLeases(ctx, &pb.LeaseLeasesRequest{})
			if ttl != 30 || left.GetTTL() != 28 || len(left.GetKeys()) != 1 || len(all.GetLeases()) != 1 {
				t.Fatalf("node %d: renewed for %d (%v), then %v of %v", node, ttl, err, left, all)
			}
			w.ok(c.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: lease}))
			w.wantErrorWith("lease not found", errorOf(c.Put(ctx, &pb.PutRequest{Key: putK.Key, Lease: lease})))
		}
		w.awaitEqual()
	})
}
