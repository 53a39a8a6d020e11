//go:build integration

package etcd_test

import (
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/server/etcd/etcdtest"
)

// timeOfLists has so many clients list ten times each, and returns the median time of their last
// lists.
func timeOfLists(t *testing.T, kv pb.KVClient, clients int) time.Duration {
	request := &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("z")}
	took := make([]time.Duration, clients)
	var listing sync.WaitGroup
	for i := range clients {
		listing.Go(func() {
			for range 10 {
				began := time.Now()
				if _, err := kv.Range(t.Context(), request); err != nil {
					t.Error(err)
				}
				took[i] = time.Since(began)
			}
		})
	}
	listing.Wait()
	slices.Sort(took)
	return took[clients/2]
}

func TestManyListsWaitNoLongerThanOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const roundTrip = 80 * time.Millisecond
		// One of the four nodes leads, two follow, and one has no replica.
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 4, RoundTrip: roundTrip})
		time.Sleep(20 * time.Second) // until the leaderships are spread
		for _, node := range c.Running() {
			kv := pb.NewKVClient(c.Dial(node, "default"))
			one := timeOfLists(t, kv, 1)
			many := timeOfLists(t, kv, 100)
			if many > one+roundTrip/4 {
				t.Errorf("at node %d a list takes %v alone, and %v among many", node, one, many)
			}
		}
	})
}
