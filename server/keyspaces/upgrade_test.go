package keyspaces_test

import (
	"bytes"
	"context"
	"errors"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	"flotilla"
	"flotilla/internal/upgrade"
	"flotilla/mvcc/mvccwire"
	"flotilla/server/etcd/etcdtest"
)

const (
	keptValue  = 100 << 10
	tightQuota = 5 * keptValue / 2
)

// nearlyFull is a keyspace with room for one more version of its only key. One of its two nodes has no replica.
type nearlyFull struct {
	cluster            *etcdtest.Cluster
	group              flotilla.GroupID
	replica, noReplica flotilla.NodeID
}

func startNearlyFull(t *testing.T) nearlyFull {
	t.Parallel()
	c := etcdtest.Start(t, etcdtest.Options{Nodes: 2, Host: func(c *flotilla.Config) { c.Replication = 1 }})
	k := nearlyFull{c, c.Create("default"), c.Leader("default"), 3 - c.Leader("default")}
	_, err := c.Node(k.replica).Host.Group(k.group).Propose(t.Context(), mvccwire.SetQuota(tightQuota))
	if err == nil {
		_, err = k.client(k.noReplica).Put(t.Context(), &pb.PutRequest{Key: []byte("k"), Value: bytes.Repeat([]byte("v"), keptValue)})
	}
	if err != nil {
		t.Fatal(err)
	}
	return k
}

func (k nearlyFull) client(node flotilla.NodeID) pb.KVClient {
	return pb.NewKVClient(k.cluster.Dial(node, "default"))
}

func (k nearlyFull) size() int64 {
	return k.cluster.Node(k.replica).Keyspaces.Store().Lookup(k.group).Summary().Size
}

func TestValuesThatAreStoredAgainStayWithinTheQuota(t *testing.T) {
	k := startNearlyFull(t)
	nodes := []flotilla.NodeID{k.replica, k.noReplica}
	for _, node := range nodes { // a put waits only a second for the gate, which a starved machine may not pass in that time
		client := k.client(node)
		for began := time.Now(); !upgrade.Passed(k.cluster.Node(node).Host) && time.Since(began) < time.Minute; {
			_, _ = client.Put(t.Context(), &pb.PutRequest{Key: []byte("missing"), IgnoreValue: true}) // it is refused
		}
	}
	var puts errgroup.Group
	for _, node := range nodes {
		client := k.client(node)
		for range 8 {
			puts.Go(func() error {
				if _, err := client.Put(t.Context(), &pb.PutRequest{Key: []byte("k"), IgnoreValue: true}); !errors.Is(err, rpctypes.ErrGRPCNoSpace) {
					return err
				}
				return nil
			})
		}
	}
	if err := puts.Wait(); err != nil || k.size() > tightQuota || k.size() < 2*keptValue {
		t.Errorf("the keyspace has %d bytes of its %d, want two values: %v", k.size(), tightQuota, err)
	}
}

// A replica of version 0.2 would apply the put, so the others must too.
func TestNoPutIsExactWhileANodeMayBeOld(t *testing.T) {
	k := startNearlyFull(t)
	k.cluster.Node(k.noReplica).Host.Handle(upgrade.Service, func(context.Context, flotilla.NodeID, []byte) ([]byte, error) {
		return nil, &flotilla.Error{Code: flotilla.CodeConflict} // as while a node holds the gate back
	})
	message, _ := proto.Marshal(&pb.PutRequest{Key: []byte("k"), IgnoreValue: true})
	n := k.cluster.Node(k.noReplica)
	for range 2 {
		if _, err := n.Keyspaces.Propose(t.Context(), n.Host.Group(k.group), mvccwire.Request(mvccwire.OpPut, message)); err != nil {
			t.Fatal(err)
		}
	}
	if k.size() < 3*keptValue {
		t.Errorf("the keyspace has %d bytes, and a replica of version 0.2 has three values", k.size())
	}
}
