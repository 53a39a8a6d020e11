//go:build integration

package etcd_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

func TestEveryHeaderHasTheRealTerm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 3, Host: func(c *flotilla.Config) { c.Replication = 2 }})
		group, key := c.Create("default"), []byte("k")
		entry, _ := c.Node(1).Host.View().FindGroup(group)
		// moveLeader raises the term, and returns it once both replicas know it.
		moveLeader := func() uint64 {
			to := entry.Voters[0] + entry.Voters[1] - c.Leader("default")
			eventuallyEquals(t, nil, func() error { return c.Node(to).Host.Group(group).TransferLeader(ctx, to) })
			eventuallyEquals(t, nil, func() error { return tryPut(ctx, c.Dial(to, "default"), "other", "") })
			return uint64(c.Node(to).Host.Group(group).Term())
		}
		for _, node := range []flotilla.NodeID{entry.Voters[0], 1 + 2 + 3 - entry.Voters[0] - entry.Voters[1]} {
			conn := c.Dial(node, "default")
			kv, watch := pb.NewKVClient(conn), mustValue(pb.NewWatchClient(conn).Watch(ctx))
			for _, x := range []struct {
				name string
				call func() *pb.ResponseHeader
			}{
				{"new watch", func() *pb.ResponseHeader {
					create := &pb.WatchRequest_CreateRequest{
						CreateRequest: &pb.WatchCreateRequest{Key: []byte("other")},
					}
					wantError(t, watch.Send(&pb.WatchRequest{RequestUnion: create}), nil)
					return mustValue(watch.Recv()).Header
				}},
				{"event", func() *pb.ResponseHeader { return mustValue(watch.Recv()).Header }},
				{"put", func() *pb.ResponseHeader { return mustValue(kv.Put(ctx, &pb.PutRequest{Key: key})).Header }},
				{"range", func() *pb.ResponseHeader { return mustValue(kv.Range(ctx, &pb.RangeRequest{Key: key})).Header }},
				{"members", func() *pb.ResponseHeader {
					return mustValue(pb.NewClusterClient(conn).MemberList(ctx, &pb.MemberListRequest{})).Header
				}},
			} {
				if want, got := moveLeader(), x.call().RaftTerm; got < want || want < 2 {
					t.Errorf("node %d, %s: term %d, want %d", node, x.name, got, want)
				}
			}
		}
	})
}

func TestAClientSeesItsOwnWriteAtTheSameNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, c := t.Context(), etcdtest.Simulate(t, etcdtest.Options{Nodes: 3})
		conn := c.Dial(c.Leader("default")%3+1, "default")
		eventuallyEquals(t, nil, func() error { return tryPut(ctx, conn, "k", "v") })
		for i := range 40 {
			key := fmt.Append(nil, "key", i)
			written := mustValue(pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: key})).Header.Revision
			if i%2 == 0 {
				got, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{
					Key:          key,
					Revision:     written,
					Serializable: true,
				})
				if got.GetCount() != 1 {
					t.Fatalf("a read at revision %d: %v, %v", written, got, err)
				}
			} else {
				status := mustValue(pb.NewMaintenanceClient(conn).Status(ctx, &pb.StatusRequest{}))
				if got := status.Header.Revision; got < written {
					t.Fatalf("Status names revision %d after a put at %d", got, written)
				}
			}
		}
	})
}

func TestEveryMemberHasAClientURL(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 2, Host: func(c *flotilla.Config) { c.EtcdAddr = "" }})
		wantHTTP(
			t,
			c,
			mustValue(httpRequest(c, "POST /v3/cluster/member/list", "")),
			200,
			`"clientURLs":["`+c.URL(1)+`"]}]}`,
		)
	})
}

func TestANodeThatLagsNeverHidesAWriteFromItsWriter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		c := etcdtest.Simulate(t, etcdtest.Options{
			Nodes:  3,
			Server: func(c *etcd.Config) { c.ElectionTimeout = 50 * time.Millisecond },
		})
		id, leader := c.Create("default"), c.Leader("default")
		follower := leader%3 + 1
		// it would take over
		if entry, _ := c.Node(leader).Host.View().FindGroup(id); entry.Leader == follower {
			follower = follower%3 + 1
		}

		writer := c.Dial(follower, "default")
		read := &pb.RangeRequest{Key: []byte("k"), Serializable: true}
		eventuallyEquals(t, nil, func() error { return errOf(pb.NewKVClient(writer).Range(ctx, everyKey())) })
		blocked, resume := blockMachine(c.Node(follower), id)
		defer resume()

		wantError(t, tryPut(ctx, writer, "other", ""), nil)
		<-blocked
		// does not wait for the follower
		written := mustValue(pb.NewKVClient(writer).Put(ctx, &pb.PutRequest{Key: read.Key})).Header.Revision
		if got := mustValue(pb.NewKVClient(writer).Range(ctx, read)); got.Count != 1 {
			t.Errorf("a read after the put at %d: %v", written, got)
		}

		c.Kill(leader)
		c.Kill(1 + 2 + 3 - leader - follower)
		eventuallyEquals(t, nil, func() error {
			r, _ := c.Node(follower).Host.Replica(id)
			return equal(r.Leader, 0)
		})
		if got := mustValue(pb.NewKVClient(c.Dial(follower, "default")).Range(ctx, read)); got.Count != 0 {
			t.Errorf("another connection reads %v", got)
		}

		mustValue(pb.NewMaintenanceClient(writer).Status(ctx, &pb.StatusRequest{}))
		watch := mustValue(pb.NewWatchClient(writer).Watch(ctx))
		wantError(
			t,
			watch.Send(&pb.WatchRequest{
				RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: read.Key}},
			}),
			nil,
		)
		if got := mustValue(watch.Recv()).Header.Revision; got != written {
			t.Errorf("a new watch begins after revision %d, want %d", got, written)
		}

		short, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
		defer cancel()
		if got, err := pb.NewKVClient(writer).Range(short, read); err == nil {
			t.Errorf("the writer reads %v", got)
		}
	})
}
