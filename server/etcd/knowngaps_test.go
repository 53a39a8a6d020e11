//go:build integration

package etcd_test

import (
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"

	"flotilla/internal/testutil/testenv"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

// These tests follow the advice of docs/reference/known-gaps.md, which names each in its entry.
// Each also shows its fault, so it fails once that is mended and the entry is to go.

func TestAWatchThatIsCompactedInItsMoveGoesOnAfterARead(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		ctx, c := t.Context(), etcdtest.Simulate(t, etcdtest.Options{TLS: true})
		conn := c.Dial(1, "default", etcdtest.WithTLS(renewedOnce(t, c, time.Now().Add(time.Second))))
		writer := c.Dial(1, "default")
		compact := func() {
			kv := pb.NewKVClient(writer)
			var latest int64
			for range 3 {
				latest = mustValue(kv.Put(ctx, &pb.PutRequest{Key: []byte("other")})).Header.Revision
			}
			mustValue(kv.Compact(ctx, &pb.CompactionRequest{Revision: latest}))
		}
		stream := watchFrom(ctx, conn, 0)
		compact()

		// This progress notification shows that the move has begun.
		heard := mustValue(stream.Recv()).Header.Revision
		compact()
		for r, err := stream.Recv(); err == nil; r, err = stream.Recv() {
			heard = r.Header.Revision
		}
		must(t, tryPut(ctx, writer, "k", "between the watches"))
		if r := mustValue(watchFrom(ctx, conn, heard+1).Recv()); !r.Canceled || r.CompactRevision == 0 {
			t.Fatalf("the resumed watch gets %v, want its end as compacted", r)
		}

		read := mustValue(pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte("k")}))
		wantError(t, equal(string(read.Kvs[0].Value), "between the watches"), nil)
		must(t, tryPut(ctx, writer, "k", "after the read"))
		r := mustValue(watchFrom(ctx, conn, read.Header.Revision+1).Recv())
		if len(r.Events) != 1 || string(r.Events[0].Kv.Value) != "after the read" {
			t.Errorf("the new watch gets %v", r)
		}
	})
}

// openLeaseHolder is an opener whose clients renew a lease, so that no node evicts them.
func openLeaseHolder(n *crowdedNode, keyspace string) (*crowdClient, error) {
	c := n.client(keyspace)
	leases := pb.NewLeaseClient(c.conn)
	lease, err := leases.LeaseGrant(n.t.Context(), &pb.LeaseGrantRequest{TTL: 3600})
	if err != nil {
		return c, err
	}
	renewals := mustValue(leases.LeaseKeepAlive(n.t.Context()))
	must(n.t, renewals.Send(&pb.LeaseKeepAliveRequest{ID: lease.ID}))
	return c, errOf(renewals.Recv())
}

// shownUsage returns what "keyspace show" says of a keyspace's connections.
func (n *crowdedNode) shownUsage(keyspace string) (open, refused int64) {
	k, _, err := n.Client().ShowKeyspace(n.t.Context(), keyspace)
	must(n.t, err)
	return k.Usage.Connections, k.Usage.Refused.Connections
}

// clientOfAllNodes returns a client with a certificate for the keyspace, which spreads its calls
// over the nodes as etcd's Go client does.
func (n *crowdedNode) clientOfAllNodes(keyspace string) *crowdClient {
	var nodes resolver.State
	for _, id := range n.Running() {
		nodes.Addresses = append(nodes.Addresses, resolver.Address{Addr: n.Node(id).Addr})
	}
	addresses := manual.NewBuilderWithScheme("passthrough") // It replaces the resolver of Dial.
	addresses.InitialState(nodes)
	inTurn := grpc.WithDefaultServiceConfig(`{"loadBalancingPolicy": "round_robin"}`)
	return n.client(keyspace, grpc.WithResolvers(addresses), inTurn)
}

func TestANeighbourGetsPastALeakThatIsNeverEvicted(t *testing.T) {
	const nodeLimit = 8
	// keepOut fills node 1 with a leak, and checks that the neighbour is refused there.
	keepOut := func(n *crowdedNode) (leaked []*crowdClient) {
		leaked = n.leak("leaker", openLeaseHolder)
		time.Sleep(time.Second) // All have rested.
		shop := n.client("shop")
		if shop.put() == nil {
			n.t.Fatal("the leak keeps nobody out")
		}
		must(n.t, shop.conn.Close())
		return leaked
	}

	t.Run("the leak is ended", func(t *testing.T) {
		testenv.Bubble(t, func(t *testing.T) {
			n := newCrowdedNode(t, 0, etcd.Limits{Connections: nodeLimit})
			leaked := keepOut(n)
			if open, refused := n.shownUsage("leaker"); open != nodeLimit || refused == 0 {
				t.Errorf("the leaker is shown with %d connections and %d refusals", open, refused)
			}
			if open, refused := n.shownUsage("shop"); open != 0 || refused == 0 {
				t.Errorf("the neighbour is shown with %d connections and %d refusals", open, refused)
			}
			for _, c := range leaked {
				must(t, c.conn.Close())
			}
			must(t, n.client("shop").put())
		})
	})
	t.Run("the neighbour knows another node", func(t *testing.T) {
		testenv.Bubble(t, func(t *testing.T) {
			n := newCrowdedNode(t, 0, etcd.Limits{Connections: nodeLimit})
			n.Join()
			keepOut(n)
			shop := n.clientOfAllNodes("shop")
			for range 10 {
				must(t, shop.put())
				time.Sleep(time.Second) // The client tries the full node again meanwhile.
			}
		})
	})
	t.Run("a keyspace's limit is well below the node's", func(t *testing.T) {
		testenv.Bubble(t, func(t *testing.T) {
			n := newCrowdedNode(t, 0, etcd.Limits{Connections: nodeLimit, KeyspaceConnections: nodeLimit / 4})
			n.leak("leaker", openLeaseHolder)
			must(t, n.client("shop").put())
		})
	})
}
