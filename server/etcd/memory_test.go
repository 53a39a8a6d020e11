//go:build integration

package etcd_test

import (
	"context"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"flotilla"
	"flotilla/internal/format/mvccwire"
	"flotilla/server/etcd/etcdtest"
)

func lists(n int) *pb.TxnRequest {
	return &pb.TxnRequest{
		Success: slices.Repeat([]*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: everyKey()}}}, n),
	}
}

func wantOverBudget(t *testing.T, err error) {
	t.Helper()
	s := status.Convert(err)
	if s.Code() != codes.ResourceExhausted || !strings.Contains(s.Message(), "--memory") {
		t.Fatalf("%v, want a refusal that names the memory budget", err)
	}
}

func TestAnswersStayWithinTheBudgetAtEveryNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		c := etcdtest.Simulate(t, etcdtest.Options{
			Nodes:  2,
			Memory: smallNode,
			Host:   func(c *flotilla.Config) { c.Replication = 1 },
		})
		id := c.Create("default")
		fillMiB(t, c.Dial(1, "default"), 2)
		for node := flotilla.NodeID(1); node <= 2; node++ { // one has the replica
			conn := c.Dial(node, "default", grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(1<<30)))
			wantOverBudget(t, errOf(pb.NewKVClient(conn).Txn(ctx, lists(16))))
			got := mustValue(pb.NewKVClient(conn).Txn(ctx, lists(3)))
			if len(got.Responses[2].GetResponseRange().Kvs[1].Value) != 1<<20 {
				t.Fatalf("node %d: a value is cut", node)
			}
		}
		for node := flotilla.NodeID(1); node <= 2; node++ {
			eventuallyEquals(t, nil, func() error { return equal(c.Node(node).Keyspaces.Tenant(id).Memory.Used(), 0) })
		}
	})
}

func TestAListWaitsForMemoryWhilePutsGoOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, c := t.Context(), etcdtest.Simulate(t, etcdtest.Options{Memory: smallNode})
		conn := c.Dial(1, "default")
		memory := c.Node(1).Keyspaces.Tenant(c.Create("default")).Memory
		fillMiB(t, conn, 2)
		others := memory.Reservation()
		eventuallyEquals(t, nil, func() error { return others.TryTake(memory.MaxReservation() - 1<<20) })
		listed := make(chan error, 1)
		go func() { listed <- errOf(pb.NewKVClient(conn).Range(ctx, everyKey())) }()
		for range 20 {
			wantError(t, tryPut(ctx, conn, "k", "v"), nil)
		}

		select {
		case err := <-listed:
			t.Fatalf("the list has not waited for memory: %v", err)
		default:
			others.Close()
			wantError(t, <-listed, nil)
		}
	})
}

// The lists go straight to the replica, as those of other nodes do, and wait there for memory.
func TestAGetDoesNotWaitForABurstOfLists(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Memory: smallNode})
		conn := c.Dial(1, "default")
		id := c.Create("default")
		memory := c.Node(1).Keyspaces.Tenant(id).Memory
		fillMiB(t, conn, 2)
		others := memory.Reservation()
		defer others.Close()
		eventuallyEquals(t, nil, func() error { return others.TryTake(memory.MaxReservation() - 1<<20) })

		var listing sync.WaitGroup
		defer listing.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		list := mvccwire.Request(mvccwire.OpRange, mustValue(proto.Marshal(everyKey())))
		for range 100 {
			listing.Go(func() { _, _ = c.Node(1).Host.Group(id).Query(ctx, list) })
		}
		time.Sleep(time.Second)

		began := time.Now()
		wantError(t, errOf(pb.NewKVClient(conn).Range(t.Context(), &pb.RangeRequest{Key: []byte("absent")})), nil)
		if took := time.Since(began); took > 100*time.Millisecond {
			t.Errorf("the get took %v", took)
		}
	})
}

func TestWatchesCountInTheBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Memory: smallNode})
		memory := c.Node(1).Keyspaces.Tenant(c.Create("default")).Memory
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()

		stream := mustValue(pb.NewWatchClient(c.Dial(1, "default")).Watch(ctx))
		create := &pb.WatchCreateRequest{Key: make([]byte, 1<<20)}
		for n := 0; ; n++ {
			wantError(
				t,
				stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}),
				nil,
			)
			r, err := stream.Recv()
			if n > 21 {
				t.Fatalf("%d watches of 1 MiB were created", n)
			} else if err != nil {
				wantCode(t, err, codes.Unavailable, "--memory")
				break
			} else if strings.Contains(r.CancelReason, "--memory") {
				break
			}
		}
		cancel()
		eventuallyEquals(t, nil, func() error { return equal(memory.Used(), 0) })
	})
}

func TestARequestIsCountedBeforeItIsRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{})
		memory := c.Node(1).Keyspaces.Tenant(c.Create("default")).Memory
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		conn := mustValue(grpc.NewClient("passthrough:///"+c.Node(1).Addr, stallingAfter(ctx, c, 48<<10)...))
		defer conn.Close()
		go func() { _ = tryPut(ctx, conn, "k", strings.Repeat("v", 1<<20)) }()
		eventuallyEquals(t, nil, func() error { return equal(memory.Used() >= 1<<20, true) })
		cancel()
		eventuallyEquals(t, nil, func() error { return equal(memory.Used(), 0) })
	})
}

// stallingAfter makes a connection that sends only its first bytes, and is closed when ctx ends.
func stallingAfter(ctx context.Context, c *etcdtest.Cluster, bytes int) []grpc.DialOption {
	return []grpc.DialOption{
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(_ context.Context, addr string) (net.Conn, error) {
			conn, err := c.DialTCP(ctx, addr)
			return &stallingConn{conn, ctx, bytes}, err
		}),
	}
}

type stallingConn struct {
	net.Conn
	ctx  context.Context
	left int
}

func (c *stallingConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p[:min(len(p), c.left)])
	c.left -= n
	if err == nil && n < len(p) {
		<-c.ctx.Done()
		_ = c.Close() // the error below tells gRPC
		err = c.ctx.Err()
	}
	return n, err
}
