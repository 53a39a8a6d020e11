package etcd_test

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/server/etcd/etcdtest"
)

func TestSerializableReadsSkipAFillingReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 2, Host: func(c *flotilla.Config) { c.Replication = 1 }})
		g, newcomer := c.Create("default"), 3-c.Leader("default")
		conn, host, count := c.Dial(newcomer, "default"), c.Node(newcomer).Host, everyKey()
		count.Serializable, count.CountOnly = true, true
		fillMiB(t, conn, 4)
		eventuallyEquals(t, nil, func() error {
			return host.Admin().PlaceGroup(ctx, g, []flotilla.NodeID{1, 2}, nil, 0)
		})
		for deadline := time.Now().Add(2 * time.Minute); time.Now().Before(deadline); {
			// The plan goes back to one replica, and may drop the new one before a read has met it
			// as a voter.
			if entry, _ := host.View().FindGroup(g); entry.Settled() && !entry.Wants(newcomer) {
				eventuallyEquals(t, nil, func() error {
					return host.Admin().PlaceGroup(ctx, g, []flotilla.NodeID{1, 2}, nil, 0)
				})
			}
			replica, _ := host.Replica(g)
			switch got, err := pb.NewKVClient(conn).Range(ctx, count); {
			case err != nil:
			case got.Count != 4:
				t.Fatalf("%d of 4 keys at %+v", got.Count, replica)
			case slices.Contains(replica.Voters, newcomer):
				return
			}
		}
		t.Fatal("the new replica never answered as a voter")
	})
}
