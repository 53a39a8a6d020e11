package etcd_test

import (
	"bytes"
	"context"
	"runtime/debug"
	"sync"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/internal/testenv"
	"flotilla/server/etcd/etcdtest"
)

// The counts are those of the process. So they include gRPC's client, and the test is not parallel.
func TestAllocationsPerRequest(t *testing.T) {
	if testenv.Race() {
		t.Skip("the race detector makes pools drop what is put back")
	}
	ctx, c := t.Context(), newLeaseClient(t, etcdtest.Start(t, etcdtest.Options{}), 1)
	c.grant(1, 60)
	put, get := &pb.PutRequest{Key: []byte("k"), Value: make([]byte, 256)}, &pb.RangeRequest{Key: []byte("k")}
	stream, renewal := sure(c.LeaseKeepAlive(ctx)), &pb.LeaseKeepAliveRequest{ID: 1}
	for _, request := range []struct {
		name string
		most float64
		make func()
	}{
		{"put", 190, func() { sure(c.Put(ctx, put)) }},
		{"range", 187, func() { sure(c.Range(ctx, get)) }},
		{"keep-alive", 84, func() { sure(0, stream.Send(renewal)); sure(stream.Recv()) }},
	} {
		least := testing.AllocsPerRun(200, request.make)
		for try := 0; try < 5 && least > request.most; try++ { // on a starved machine, the node's own work adds to a round
			least = min(least, testing.AllocsPerRun(200, request.make))
		}
		if least > request.most {
			t.Errorf("a %s takes %.0f allocations, want at most %.0f", request.name, least, request.most)
		}
	}
}

func TestKeepAlivesInTurnShareAGoroutine(t *testing.T) {
	t.Parallel()
	const renewals = 200
	cluster := etcdtest.Start(t, etcdtest.Options{})
	node := cluster.Node(1)
	var mu sync.Mutex
	goroutines := map[string]bool{}
	node.Server.ProposeThrough(func(ctx context.Context, g *flotilla.Group, command []byte) (flotilla.Result, error) {
		name, _, _ := bytes.Cut(debug.Stack(), []byte("["))
		mu.Lock()
		goroutines[string(name)] = true
		mu.Unlock()
		return node.Keyspaces.Propose(ctx, g, command)
	})
	c := newLeaseClient(t, cluster, 1)
	c.grant(1, 60)
	stream := sure(c.LeaseKeepAlive(t.Context()))
	for range renewals {
		wantError(t, stream.Send(&pb.LeaseKeepAliveRequest{ID: 1}), nil)
		sure(stream.Recv())
	}
	mu.Lock()
	defer mu.Unlock()
	if len(goroutines) > renewals*3/4 { // now and then a request comes before the server has noted its last answer
		t.Errorf("%d keep-alives ran in %d goroutines", renewals, len(goroutines))
	}
}
