package etcd_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/internal/util/fair"
	"flotilla/server/etcd/etcdtest"
)

func TestTimeOfPutsSteersTheirWindow(t *testing.T) {
	const clients, narrowest, putTime = 20, 6, 23 * time.Millisecond
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{})
		node, group := c.Node(1), c.Create("default")
		synctest.Wait()
		// The node's own scheduler would ask the real processors.
		scheduler := fair.New(2, func() bool { return true })
		node.Keyspaces.Tenant(group).Share = scheduler.Share()
		var underWay atomic.Int64
		node.Server.SetProposer(func(ctx context.Context, g *flotilla.Group, command []byte) (flotilla.Result, error) {
			underWay.Add(1)
			defer underWay.Add(-1)
			time.Sleep(putTime)
			return g.Propose(ctx, command)
		})

		kv := pb.NewKVClient(c.Dial(1, "default"))
		var running sync.WaitGroup
		var isOver atomic.Bool
		for range clients {
			running.Go(func() {
				for !isOver.Load() {
					if _, err := kv.Put(t.Context(), &pb.PutRequest{Key: []byte("k")}); err != nil {
						t.Error(err)
						return
					}
				}
			})
		}

		quiet := scheduler.Share()
		for _, target := range []time.Duration{putTime / 2, putTime * 2} {
			scheduler.SetWriteTime(target)
			quiet.Touch()
			synctest.Sleep(400 * time.Millisecond)
			if got := underWay.Load(); (got > narrowest) != (target > putTime) {
				t.Errorf("with a target of %v, %d puts of %v are under way", target, got, putTime)
			}
		}
		isOver.Store(true)
		running.Wait()
	})
}
