package etcd_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/raft/wire"
	"flotilla/server/etcd/etcdtest"
)

// A node that starts must know all tokens before a rolling restart reaches its peers.
func TestTokensOfManyKeyspacesAreFetchedInFewRoundTrips(t *testing.T) {
	const keyspaces, roundTrip = 100, 200 * time.Millisecond
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 2})
		id := c.Create("a")
		c.Kill(2)

		// One keyspace that is listed many times stands for many.
		list := wire.AppendArray(wire.AppendArray(nil, 1), keyspaces)
		for range keyspaces {
			list = wire.AppendUint(list, uint64(id))
		}
		far := c.Node(1).Host
		far.Handle("etcd.tokens.groups", func(context.Context, flotilla.NodeID, []byte) ([]byte, error) {
			return list, nil
		})
		var answered atomic.Int32
		far.Handle("etcd.tokens", func(context.Context, flotilla.NodeID, []byte) ([]byte, error) {
			time.Sleep(roundTrip)
			answered.Add(1)
			return wire.AppendArray(wire.AppendArray(nil, 1), 0), nil
		})

		c.Restart(2)
		time.Sleep(20 * roundTrip)
		if n := answered.Load(); n != keyspaces {
			t.Errorf("%d requests were answered for %d keyspaces", n, keyspaces)
		}
	})
}
