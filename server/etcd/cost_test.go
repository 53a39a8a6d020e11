//go:build integration

package etcd_test

import (
	"bytes"
	"context"
	"net"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"flotilla"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

func TestKeepAlivesInTurnShareAGoroutine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const renewals = 200
		cluster := etcdtest.Simulate(t, etcdtest.Options{})
		node := cluster.Node(1)
		var mu sync.Mutex
		goroutines := map[string]bool{}
		node.Server.SetProposer(func(ctx context.Context, g *flotilla.Group, command []byte) (flotilla.Result, error) {
			name, _, _ := bytes.Cut(debug.Stack(), []byte("["))
			mu.Lock()
			goroutines[string(name)] = true
			mu.Unlock()
			return node.Keyspaces.Propose(ctx, g, command)
		})
		c := newLeaseClient(t, cluster, 1)
		c.grant(1, 60)
		stream := mustValue(c.LeaseKeepAlive(t.Context()))
		for range renewals {
			wantError(t, stream.Send(&pb.LeaseKeepAliveRequest{ID: 1}), nil)
			mustValue(stream.Recv())
		}

		mu.Lock()
		defer mu.Unlock()
		// now and then a request comes before the server has noted its last response
		if len(goroutines) > renewals*3/4 {
			t.Errorf("%d keep-alives ran in %d goroutines", renewals, len(goroutines))
		}
	})
}

// controlFrames counts the frames with which gRPC's client measures the link, and those with which
// it widens its windows.
type controlFrames struct {
	net.Conn
	pings, widenings atomic.Int64
}

func (c *controlFrames) Write(p []byte) (int, error) {
	windowPing := []byte{0, 0, 8, 6, 0, 0, 0, 0, 0, 2, 4, 16, 16}
	newWindow := []byte{0, 0, 6, 4, 0, 0, 0, 0, 0, 0, 4}
	c.pings.Add(int64(bytes.Count(p, windowPing)))
	c.widenings.Add(int64(bytes.Count(p, newWindow)))
	return c.Conn.Write(p)
}

// This runs on real sockets, because the pings depend on how TCP joins and times the writes.
func TestSmallAnswersCauseFewPings(t *testing.T) {
	t.Parallel()
	const reads = 200
	ctx := t.Context()
	cluster := etcdtest.Start(t, etcdtest.Options{Complete: true})
	seen := &controlFrames{}
	newLeaseClient(t, cluster, 1).grant(1, 60) // waits for the keyspace
	kv := pb.NewKVClient(cluster.Dial(
		1,
		etcd.DefaultKeyspace,
		grpc.WithContextDialer(func(_ context.Context, addr string) (_ net.Conn, err error) {
			seen.Conn, err = net.Dial("tcp", addr)
			return seen, err
		}),
	))
	get := &pb.RangeRequest{Key: []byte("k"), Serializable: true}
	for range reads {
		mustValue(kv.Range(ctx, get))
	}

	// An acknowledgement that follows a response in the same write is not held, and so causes one
	// more ping.
	if pings := seen.pings.Load(); pings == 0 || pings > reads/4 {
		t.Errorf("%d small answers caused %d pings", reads, pings)
	}

	mustValue(kv.Put(ctx, &pb.PutRequest{Key: get.Key, Value: make([]byte, 1<<20)}))
	for i := 0; seen.widenings.Load() == 0; i++ {
		mustValue(kv.Range(ctx, get))
		if i == reads {
			t.Fatal("large answers do not make the client widen its windows")
		}
	}
}
