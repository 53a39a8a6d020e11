//go:build integration && !race

package etcd_test

import (
	"fmt"
	"math"
	"runtime"
	"sync"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

// The bytes are those of the process, with three nodes and gRPC's client, so the test is not
// parallel. Of a value's copies, the keyspaces keep three, bbolt makes three for the log, and the
// followers receive two. A round is long enough to include the flushes of logs and keyspaces.
func TestBytesAllocatedForALargePut(t *testing.T) {
	const size, puts, rounds = 25_000, 300, 8
	c := etcdtest.Start(t, etcdtest.Options{Nodes: 3, Complete: true})
	var nodes []pb.KVClient
	for _, id := range c.Running() {
		nodes = append(nodes, pb.NewKVClient(c.Dial(id, etcd.DefaultKeyspace)))
	}
	value := make([]byte, size)
	timesSize := func(clients int) float64 {
		var before, after runtime.MemStats
		var putting sync.WaitGroup
		runtime.ReadMemStats(&before)
		for client := range clients {
			putting.Go(func() {
				for i := client; i < puts; i += clients {
					put := &pb.PutRequest{Key: fmt.Append(nil, i), Value: value}
					if _, err := nodes[i%len(nodes)].Put(t.Context(), put); err != nil {
						t.Error(err)
					}
				}
			})
		}
		putting.Wait()
		runtime.ReadMemStats(&after)
		return float64(after.TotalAlloc-before.TotalAlloc) / puts / size
	}

	for _, load := range []struct {
		clients int
		most    float64
	}{{1, 19.5}, {50, 20.5}} {
		// The first round fills the pools. On a starved machine, the nodes' own work adds to one.
		least := math.Inf(1)
		for round := 0; round < rounds && least > load.most; round++ {
			least = min(least, timesSize(load.clients))
		}
		t.Logf("%d clients: %.1f times", load.clients, least)
		if least > load.most {
			t.Errorf("with %d clients a put allocates %.1f times its value, want at most %v",
				load.clients, least, load.most)
		}
	}
}
