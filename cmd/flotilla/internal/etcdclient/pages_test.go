package etcdclient

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/testutil/admintest"
	"flotilla/internal/testutil/testenv"
	"flotilla/internal/util/syncutil"
	"flotilla/server/etcd/etcdtest"
)

const testTimeout = 5 * time.Second

// rig is a simulated cluster, and a client of all its nodes.
type rig struct {
	*Client
	t       *testing.T
	cluster *etcdtest.Cluster
	// perByte is how long a byte takes from each node to the client.
	perByte [3]atomic.Int64
	keys    []string
}

// slowConn delays what it reads.
type slowConn struct {
	net.Conn
	perByte *atomic.Int64
	ctx     context.Context
	cancel  context.CancelFunc
}

func (c slowConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if delay := time.Duration(int64(n) * c.perByte.Load()); delay > 0 && syncutil.Sleep(c.ctx, delay) != nil {
		return 0, net.ErrClosed
	}
	return n, err
}

func (c slowConn) Close() error {
	c.cancel()
	return c.Conn.Close()
}

// withRig runs test on a keyspace that has so many values of a size.
func withRig(t *testing.T, nodes, values, size int, test func(*testing.T, *rig)) {
	synctest.Test(t, func(t *testing.T) {
		r := &rig{t: t, cluster: etcdtest.Simulate(t, etcdtest.Options{Nodes: nodes})}
		r.Client = &Client{Name: "default", timeout: testTimeout, isUndo: true}
		defer r.disconnect()
		for i, id := range r.cluster.Running() {
			dial := func(ctx context.Context, addr string) (net.Conn, error) {
				conn, err := r.cluster.DialTCP(ctx, addr)
				if err != nil {
					return nil, err
				}
				open, cancel := context.WithCancel(t.Context())
				return slowConn{conn, &r.perByte[i], open, cancel}, nil
			}
			// A small window keeps the node from sending far ahead of the reader.
			options := []grpc.DialOption{grpc.WithContextDialer(dial), grpc.WithStaticStreamWindowSize(1 << 16)}
			node := &Endpoint{Addr: r.cluster.Node(id).Addr, Authority: "default" + keyspaceDomain, Options: options}
			r.nodes = append(r.nodes, node)
		}
		for i := range values {
			r.keys = append(r.keys, fmt.Sprintf("k/%04d", i))
			r.put(r.keys[i], size)
		}
		test(t, r)
	})
}

func (r *rig) put(key string, size int) (revision int64) {
	request := &pb.PutRequest{Key: []byte(key), Value: make([]byte, size)}
	response, err := Write(r.t.Context(), r.Client, pb.NewKVClient, pb.KVClient.Put, request)
	testenv.Must(r.t, err)
	return response.Header.Revision
}

// readAll requires that Pages yields each key once. It calls between after each page.
func (r *rig) readAll(between func(pages int)) (pages int) {
	r.t.Helper()
	var got []string
	for page, err := range r.Pages(r.t.Context(), mvccwire.PrefixRange([]byte("k/"))) {
		testenv.Must(r.t, err)
		for _, kv := range page {
			got = append(got, string(kv.Key))
		}
		pages++
		between(pages)
	}
	if !slices.Equal(got, r.keys) {
		r.t.Fatalf("got the keys %q, want %q", got, r.keys)
	}
	return pages
}

func TestSmallValuesShareAPage(t *testing.T) {
	withRig(t, 1, 250, 10, func(t *testing.T, r *rig) {
		if pages := r.readAll(func(int) {}); pages != 1 {
			t.Errorf("the read took %d pages", pages)
		}

		// A proxy may lack the stream.
		r.disconnect()
		r.nodes[0].Options = append(r.nodes[0].Options, grpc.WithStreamInterceptor(func(
			context.Context, *grpc.StreamDesc, *grpc.ClientConn, string, grpc.Streamer, ...grpc.CallOption,
		) (grpc.ClientStream, error) {
			return nil, status.Error(codes.Unimplemented, "unknown method")
		}))
		if pages := r.readAll(func(int) {}); pages != 3 {
			t.Errorf("without a stream, the read took %d pages", pages)
		}
	})
}

func TestTheTimeoutAppliesToEachPage(t *testing.T) {
	withRig(t, 1, 6, 600_000, func(t *testing.T, r *rig) {
		r.perByte[0].Store(int64(testTimeout / 1_000_000))
		r.readAll(func(pages int) {
			if pages == 5 {
				time.Sleep(3 * testTimeout)
			}
		})

		r.perByte[0].Store(int64(testTimeout / 100_000))
		for _, err := range r.Pages(t.Context(), mvccwire.PrefixRange([]byte("k/"))) {
			if err == nil || exit.Classify(err).Code != exit.Unavailable {
				t.Fatalf("a page that takes too long gave %v", err)
			}
		}
	})
}

func TestALongReadOutlastsCompactionsAndLostNodes(t *testing.T) {
	withRig(t, 3, 12, 600_000, func(t *testing.T, r *rig) {
		r.readAll(func(int) {
			compaction := &pb.CompactionRequest{Revision: r.put("other", 1)}
			_, err := Write(t.Context(), r.Client, pb.NewKVClient, pb.KVClient.Compact, compaction)
			testenv.Must(t, err)
		})
		r.readAll(func(pages int) {
			switch pages {
			case 1:
				r.perByte[r.current].Store(int64(time.Hour))
			case 6:
				r.cluster.Kill(r.cluster.Running()[r.current])
			}
		})
	})
}

func TestAnUndoLooksForANodeThatLetsItPassASuspension(t *testing.T) {
	withRig(t, 3, 1, 1, func(t *testing.T, r *rig) {
		testenv.Must(t, admintest.Of(r.cluster.Node(1).Host).Lifecycle.SetSuspended(t.Context(), "default", true))
		time.Sleep(time.Second) // for the other nodes to learn of it
		ignoreHeader := grpc.WithUnaryInterceptor(func(
			ctx context.Context, method string, q, reply any, conn *grpc.ClientConn,
			invoke grpc.UnaryInvoker, options ...grpc.CallOption,
		) error {
			headers, _ := metadata.FromOutgoingContext(ctx)
			headers.Delete(ops.UndoHeader)
			return invoke(metadata.NewOutgoingContext(ctx, headers), method, q, reply, conn, options...)
		})
		r.current = 0
		for i, node := range r.nodes {
			r.disconnect()
			node.Options = append(node.Options, ignoreHeader)
			began := time.Now()
			_, err := Read(t.Context(), r.Client, pb.NewKVClient, pb.KVClient.Range, &pb.RangeRequest{Key: []byte("k")})
			if i < len(r.nodes)-1 {
				testenv.Must(t, err)
			} else if err == nil || exit.Classify(err).Name != "forbidden" || time.Since(began) >= testTimeout {
				t.Errorf("all nodes refuse, and the read gave %v after %v", err, time.Since(began))
			}
		}
	})
}
