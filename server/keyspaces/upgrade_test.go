//go:build integration

package keyspaces_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/sync/errgroup"

	"flotilla"
	"flotilla/internal/format/level"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/host/probe"
	"flotilla/server/etcd/etcdtest"
)

const (
	keptValue  = 100 << 10
	tightQuota = 5 * keptValue / 2
)

// withTopLevel makes the nodes of a test tell each other that they know only the levels up to top.
type withTopLevel struct {
	testing.TB
	top level.Level
}

func (o withTopLevel) Context() context.Context {
	return probe.With(o.TB.Context(), &probe.Node{TopLevel: o.top})
}

// nearlyFull is a keyspace with space for one more version of its only key. One of its two nodes
// has no replica.
type nearlyFull struct {
	cluster            *etcdtest.Cluster
	group              flotilla.GroupID
	replica, noReplica flotilla.NodeID
}

func startNearlyFull(t *testing.T, top level.Level) nearlyFull {
	c := etcdtest.Simulate(withTopLevel{t, top}, etcdtest.Options{
		Nodes: 2,
		Host:  func(c *flotilla.Config) { c.Replication = 1 },
	})
	k := nearlyFull{c, c.Create("default"), c.Leader("default"), 3 - c.Leader("default")}
	_, err := c.Node(k.replica).Host.Group(k.group).Propose(t.Context(), mvccwire.SetQuota(tightQuota))
	if err == nil {
		_, err = k.client(k.noReplica).Put(t.Context(), &pb.PutRequest{
			Key:   []byte("k"),
			Value: bytes.Repeat([]byte("v"), keptValue),
		})
	}
	must(t, err)
	return k
}

func (k nearlyFull) client(node flotilla.NodeID) pb.KVClient {
	return pb.NewKVClient(k.cluster.Dial(node, "default"))
}

func (k nearlyFull) size() int64 {
	return k.cluster.Node(k.replica).Keyspaces.Store().Lookup(k.group).Summary().Size
}

func TestValuesThatAreStoredAgainStayWithinTheQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := startNearlyFull(t, level.Top)
		nodes := []flotilla.NodeID{k.replica, k.noReplica}
		var puts errgroup.Group
		for _, node := range nodes {
			client := k.client(node)
			for range 8 {
				puts.Go(func() error {
					_, err := client.Put(t.Context(), &pb.PutRequest{Key: []byte("k"), IgnoreValue: true})
					if !errors.Is(err, rpctypes.ErrGRPCNoSpace) {
						return err
					}
					return nil
				})
			}
		}
		if err := puts.Wait(); err != nil || k.size() > tightQuota || k.size() < 2*keptValue {
			t.Errorf("the keyspace has %d bytes of its %d, want two values: %v", k.size(), tightQuota, err)
		}
	})
}

func TestMalformedCommandIsNoReasonToFinalize(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := startNearlyFull(t, level.MinServing)
		const unlisted = 200 // so it counts as one of the top level
		n := k.cluster.Node(k.noReplica)
		_, err := n.Keyspaces.Propose(t.Context(), n.Host.Group(k.group), mvccwire.Request(unlisted, nil))
		if flotilla.CodeOf(err) != flotilla.CodeBadRequest || strings.Contains(fmt.Sprint(err), level.FinalizeCommand) {
			t.Errorf("got %v", err)
		}
	})
}
