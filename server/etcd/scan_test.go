package etcd_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/server/etcd/etcdtest"
)

func TestSerializableReadsSkipAFillingReplica(t *testing.T) {
	t.Parallel()
	ctx, c := t.Context(), etcdtest.Start(t, etcdtest.Options{Nodes: 2, Host: func(c *flotilla.Config) { c.Replication = 1 }})
	g, newcomer := c.Create("default"), 3-c.Leader("default")
	conn, host, count := c.Dial(newcomer, "default"), c.Node(newcomer).Host, everyKey()
	count.Serializable, count.CountOnly = true, true
	fillMiB(t, conn, 4)
	comesTo(t, nil, func() error { return host.Admin().PlaceGroup(ctx, g, []flotilla.NodeID{1, 2}, nil, 0) })
	for deadline := time.Now().Add(2 * time.Minute); time.Now().Before(deadline); {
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
}

func TestOnlyLargeAnswersTakeTurns(t *testing.T) {
	t.Parallel()
	ctx, c := t.Context(), etcdtest.Start(t, etcdtest.Options{})
	conn, server := c.Dial(1, "default"), c.Node(1).Server
	fillMiB(t, conn, 1)
	kv, one := pb.NewKVClient(conn), &pb.RangeRequest{Key: []byte("0")}
	nine := &pb.TxnRequest{Success: slices.Repeat([]*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: one}}}, 9)}
	release := sure(server.TakeLargeScans(ctx))
	brief, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	if errOf(kv.Txn(brief, nine)) == nil {
		t.Error("9 MiB were answered without a slot")
	}
	for _, r := range []*pb.RangeRequest{one, everyKey()} {
		if size := len(sure(kv.Range(ctx, r)).Kvs[0].Value); size != 1<<20 {
			t.Errorf("%v: %d bytes", r, size)
		}
	}
	release()
	wantError(t, errOf(kv.Txn(ctx, nine)), nil)
	sure(sure(kv.RangeStream(ctx, one)).Recv())
	comesTo(t, nil, func() error {
		if held := server.Held(); held != 0 {
			return fmt.Errorf("%d are still counted", held)
		}
		return nil
	})
}
