package etcd_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"flotilla"
	"flotilla/internal/testutil/leak"
	"flotilla/internal/testutil/poll"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
	"flotilla/server/keyspaces"
)

// mustValue returns v, and panics on an error.
func mustValue[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func errOf[T any](_ T, err error) error { return err }

func wantError(t testing.TB, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Fatalf("got error %v, want %v", got, want)
	}
}

func wantCode(t *testing.T, err error, code codes.Code, text string) {
	t.Helper()
	if s := status.Convert(err); s.Code() != code || !strings.Contains(s.Message(), text) {
		t.Fatalf("got %v, want %v with %q", err, code, text)
	}
}

// eventuallyEquals repeats try until it returns want.
func eventuallyEquals(t testing.TB, want error, try func() error) {
	t.Helper()
	var err error
	poll.Every(10*time.Millisecond).For(time.Minute).Wait(context.Background(), func() bool {
		err = try()
		return errors.Is(err, want)
	})
	wantError(t, err, want)
}

func tryPut(ctx context.Context, conn *grpc.ClientConn, key, value string) error {
	return errOf(pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: []byte(key), Value: []byte(value)}))
}

// everyKey is the range of all keys.
func everyKey() *pb.RangeRequest { return &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}} }

// fillMiB writes n values of 1 MiB.
func fillMiB(t *testing.T, conn *grpc.ClientConn, n int) {
	t.Helper()
	for i := range n {
		eventuallyEquals(t, nil, func() error {
			return tryPut(t.Context(), conn, fmt.Sprint(i), strings.Repeat("v", 1<<20))
		})
	}
}

// idleStream returns a stream that the server has admitted.
func idleStream(ctx context.Context, conn *grpc.ClientConn) (pb.Lease_LeaseKeepAliveClient, error) {
	stream, err := pb.NewLeaseClient(conn).LeaseKeepAlive(ctx)
	if err != nil {
		return nil, err
	}
	_ = stream.Send(&pb.LeaseKeepAliveRequest{ID: 1}) // Recv has the error
	return stream, errOf(stream.Recv())
}

func TestRequestsAreCheckedAndRefusalsAdvise(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		conn := etcdtest.Simulate(t, etcdtest.Options{
			Server: func(c *etcd.Config) { c.Limits.TxnOps = 2 },
		}).Dial(1, "default")
		kv := pb.NewKVClient(conn)
		op := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte("k")}}}
		wantError(t, tryPut(ctx, conn, "", "v"), rpctypes.ErrGRPCEmptyKey)
		wantError(t, tryPut(ctx, conn, "k", strings.Repeat("v", 1536<<10)), rpctypes.ErrGRPCRequestTooLarge)
		wantCode(t, tryPut(ctx, conn, "k", strings.Repeat("v", 2<<20)), codes.ResourceExhausted, "larger than max")
		wantError(t, tryPut(ctx, conn, "k", strings.Repeat("v", 1535<<10)), nil)
		wantError(t, errOf(kv.Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{op, op}})), rpctypes.ErrGRPCDuplicateKey)
		wantError(
			t,
			errOf(kv.Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{op, op, op}})),
			rpctypes.ErrGRPCTooManyOps,
		)
		wantError(t, errOf(kv.Compact(ctx, &pb.CompactionRequest{Revision: 3})), rpctypes.ErrGRPCFutureRev)
		wantCode(
			t,
			errOf(pb.NewClusterClient(conn).MemberRemove(ctx, &pb.MemberRemoveRequest{})),
			codes.Unimplemented,
			"flotilla member remove",
		)
		for _, service := range []grpc.ServiceDesc{
			pb.KV_ServiceDesc, pb.Auth_ServiceDesc, pb.Cluster_ServiceDesc, pb.Maintenance_ServiceDesc,
			healthpb.Health_ServiceDesc,
		} {
			for _, m := range service.Methods {
				err := conn.Invoke(
					ctx,
					"/"+service.ServiceName+"/"+m.MethodName,
					&pb.StatusRequest{},
					&pb.StatusRequest{},
				)
				code := status.Code(err)
				if code == codes.Internal ||
					code == codes.Unimplemented && !strings.Contains(err.Error(), "`flotilla ") {
					t.Errorf("%s: %v", m.MethodName, err)
				}
			}
		}
	})
}

func TestEveryNodeServesAKeyspaceAlike(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 2, Host: func(c *flotilla.Config) { c.Replication = 1 }})
		fillMiB(t, c.Dial(1, "default"), 3)
		want := mustValue(pb.NewKVClient(c.Dial(1, "default")).Range(ctx, everyKey()))
		for id := flotilla.NodeID(1); id <= 2; id++ {
			conn := c.Dial(id, "default")
			stream := mustValue(pb.NewKVClient(conn).RangeStream(ctx, everyKey()))
			got := &pb.RangeResponse{}
			chunks := 0
			for chunk, err := stream.Recv(); err != io.EOF; chunk, err = stream.Recv() {
				proto.Merge(got, mustValue(chunk, err).RangeResponse)
				chunks++
			}

			want.Header.MemberId = uint64(id)
			if chunks < 2 || got.Count != 3 || !proto.Equal(got, want) {
				t.Errorf("node %d: %d chunks, %d keys, header %v; want %v",
					id, chunks, len(got.Kvs), got.Header, want.Header)
			}

			s := mustValue(pb.NewMaintenanceClient(conn).Status(ctx, &pb.StatusRequest{}))
			if s.RaftTerm == 0 || s.DbSize < 3<<20 || !proto.Equal(s.Header, want.Header) {
				t.Errorf("node %d: status %v", id, s)
			}
		}
	})
}

func TestLeaderlessNodeTellsThoseWhoAsk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{
			Nodes:  3,
			Server: func(c *etcd.Config) { c.ElectionTimeout = 50 * time.Millisecond },
		})
		conn := c.Dial(1, "default")
		ctx := metadata.AppendToOutgoingContext(t.Context(), "hasleader", "true")
		eventuallyEquals(t, nil, func() error { return tryPut(ctx, conn, "k", "v") })
		eventuallyEquals(t, nil, func() error { return errOf(pb.NewKVClient(conn).Range(ctx, everyKey())) })
		var stream pb.Lease_LeaseKeepAliveClient
		eventuallyEquals(t, nil, func() (err error) {
			stream, err = idleStream(ctx, conn)
			return err
		})
		c.Kill(2)
		c.Kill(3)
		wantError(t, errOf(stream.Recv()), rpctypes.ErrGRPCNoLeader)
		eventuallyEquals(t, rpctypes.ErrGRPCNoLeader, func() error { return tryPut(ctx, conn, "k", "w") })
		wantError(t, errOf(pb.NewKVClient(conn).Range(ctx, everyKey())), rpctypes.ErrGRPCNoLeader)
		wantHTTP(
			t,
			c,
			mustValue(httpRequest(c, "GET /health", "")),
			503,
			`{"health":"false","reason":"RAFT NO LEADER"}`,
		)
		wantHTTP(
			t,
			c,
			mustValue(httpRequest(c, "POST /v3/kv/range", `{"key":"aw==","serializable":true}`)),
			200,
			`"count":"1"`,
		)
		wantHTTP(
			t,
			c,
			mustValue(httpRequest(c, "POST /v3/maintenance/status", "")),
			200,
			`"errors":["etcdserver: no leader"]`,
		)
		c.Restart(2)
		eventuallyEquals(t, nil, func() error { return errOf(idleStream(ctx, conn)) })
	})
}

func TestHistoryIsCompactedAutomatically(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, c := t.Context(), etcdtest.Simulate(t, etcdtest.Options{})
		c.Node(1).Keyspaces.AutoCompact(keyspaces.Retention{Age: time.Millisecond})
		conn := c.Dial(1, "default")
		for _, value := range []string{"old", "new"} {
			eventuallyEquals(t, nil, func() error { return tryPut(ctx, conn, "k", value) })
		}
		eventuallyEquals(t, rpctypes.ErrGRPCCompacted, func() error {
			return errOf(pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte("k"), Revision: 2}))
		})
	})
}

func TestDeletionEndsStreamsAndFreesTheName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, c := t.Context(), etcdtest.Simulate(t, etcdtest.Options{})
		conn := c.Dial(1, "default")
		wantError(t, tryPut(ctx, conn, "k", "v"), nil)
		before := mustValue(pb.NewKVClient(conn).Range(ctx, everyKey()))
		stream := mustValue(idleStream(ctx, conn))
		wantError(t, c.Node(1).Host.Admin().DeleteKeyspace(ctx, "default"), nil)
		wantCode(t, errOf(stream.Recv()), codes.NotFound, "no keyspace")
		wantCode(t, tryPut(ctx, conn, "k", "v"), codes.NotFound, "flotilla keyspace create")
		wantHTTP(t, c, mustValue(httpRequest(c, "GET /readyz", "")), 200, "ok")
		c.Create("default")
		after := mustValue(pb.NewKVClient(conn).Range(ctx, everyKey()))
		if after.Count != 0 || after.Header.ClusterId == before.Header.ClusterId {
			t.Errorf("the new keyspace answers %v, the old one %v", after, before)
		}
	})
}

// This runs on real sockets, because Close must also end the goroutines that wait in the kernel.
func TestCloseEndsStreamsAndLeavesNothing(t *testing.T) {
	before := leak.Running()
	ctx, c := t.Context(), etcdtest.Start(t, etcdtest.Options{Complete: true})
	silent := mustValue(net.Dial("tcp", c.Node(1).Addr))
	defer silent.Close()

	conn := c.Dial(1, "default")
	stream := mustValue(idleStream(ctx, conn))
	health := mustValue(healthpb.NewHealthClient(conn).Watch(ctx, &healthpb.HealthCheckRequest{}))
	if got := mustValue(health.Recv()); got.Status != healthpb.HealthCheckResponse_SERVING {
		t.Errorf("health is %v", got)
	}

	watch := mustValue(c.HTTPClient(nil).Do(mustValue(httpRequest(
		c, "POST /v3/watch", `{"create_request":{"key":"aw=="}}`,
	))))
	defer watch.Body.Close()

	wantError(t, c.Node(1).Server.Close(ctx), nil)
	wantError(t, errOf(stream.Recv()), rpctypes.ErrGRPCStopped)
	body := string(mustValue(io.ReadAll(watch.Body)))
	if !strings.HasSuffix(body, `{"error":{"code":14,"message":"etcdserver: server stopped",`+
		`"grpc_code":14,"http_code":503,"http_status":"Service Unavailable"}}`+"\n") {
		t.Errorf("the watch got %s", body)
	}
	wantError(t, conn.Close(), nil)
	c.Kill(1)
	before.Check(t, time.Minute)
}

// publicListener claims an address that is not loopback.
type publicListener struct{ net.Listener }

func (publicListener) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv4zero} }

func TestPlainNeedsLoopback(t *testing.T) {
	_, err := etcd.Serve(publicListener{mustValue(net.Listen("tcp", "127.0.0.1:0"))}, nil, etcd.Config{Plain: true})
	wantCode(t, err, codes.Unknown, "needs TLS")
}

func BenchmarkPut(b *testing.B) {
	c := etcdtest.Start(b, etcdtest.Options{Nodes: 3})
	conn, value := c.Dial(c.Leader("default"), "default"), strings.Repeat("v", 256)
	b.SetParallelism(50)
	b.ReportAllocs()
	b.ResetTimer()
	b.RunParallel(func(p *testing.PB) {
		for i := 0; p.Next(); i++ {
			if err := tryPut(b.Context(), conn, fmt.Sprint(i), value); err != nil {
				b.Error(err)
			}
		}
	})
}
