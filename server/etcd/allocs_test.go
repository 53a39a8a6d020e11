//go:build !race

package etcd_test

import (
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/server/etcd/etcdtest"
)

// The counts are those of the process. So they include gRPC's client, and the test is not parallel.
// This runs on real sockets, because a simulated network would add its own allocations.
func TestAllocationsPerRequest(t *testing.T) {
	ctx := t.Context()
	c := newLeaseClient(t, etcdtest.Start(t, etcdtest.Options{Complete: true}), 1)
	c.grant(1, 60)
	put := &pb.PutRequest{Key: []byte("k"), Value: make([]byte, 256)}
	get := &pb.RangeRequest{Key: []byte("k")}
	stream := mustValue(c.LeaseKeepAlive(ctx))
	renewal := &pb.LeaseKeepAliveRequest{ID: 1}
	for _, request := range []struct {
		name      string
		maxAllocs float64
		make      func()
	}{
		{"put", 180, func() { mustValue(c.Put(ctx, put)) }},
		{"range", 181, func() { mustValue(c.Range(ctx, get)) }},
		{"keep-alive", 78, func() {
			mustValue(0, stream.Send(renewal))
			mustValue(stream.Recv())
		}},
	} {
		minimum := testing.AllocsPerRun(200, request.make)
		// on a starved machine, the node's own work adds to a round
		for try := 0; try < 50 && minimum > request.maxAllocs; try++ {
			minimum = min(minimum, testing.AllocsPerRun(20, request.make))
		}
		t.Logf("%s: %.0f", request.name, minimum)
		if minimum > request.maxAllocs {
			t.Errorf("a %s takes %.0f allocations, want at most %.0f", request.name, minimum, request.maxAllocs)
		}
	}
}
