//go:build integration

package library_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"

	"flotilla"
	"flotilla/quictransport/peerrpc"
)

func TestCallsDoNotStarveWrites(t *testing.T) {
	withKeyspaceCluster(t, 3, func(t *testing.T, c *testCluster) {
		transferTo(t, c, 1, 2)
		var waiting atomic.Int64
		c.hosts[2].Handle("wait", func(ctx context.Context, _ flotilla.NodeID, _ []byte) ([]byte, error) {
			waiting.Add(1)
			defer waiting.Add(-1)
			<-ctx.Done()
			return nil, ctx.Err()
		})
		ctx, cancel := context.WithCancel(t.Context())
		var callers sync.WaitGroup
		defer callers.Wait()
		defer cancel()

		for range peerrpc.PerPeer {
			callers.Go(func() { _, _ = c.hosts[1].Call(ctx, 2, "wait", nil) })
		}
		eventually(t, "all calls wait", func() bool { return waiting.Load() == peerrpc.PerPeer })
		_, err := c.hosts[1].Call(ctx, 2, "wait", nil)
		wantErr(t, err, &flotilla.Error{Code: flotilla.CodeOverloaded})
		add(t, c.hosts[1], 1, 1)
		cancel()
		eventually(t, "the handlers end with their callers", func() bool { return waiting.Load() == 0 })
	})
}
