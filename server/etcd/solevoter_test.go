//go:build integration

package etcd_test

import (
	"context"
	"io"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/internal/inside"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/etcd/etcdtest"
)

// Three of seven nodes start again: a keyspace's only voter, its read replica, and a node that only
// forwards. They cannot know whether the others have replaced the voter's directory.
func TestOnlyVoterServesNoClientUntilGroup0AcceptsIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := testenv.Context(t, time.Hour)
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 7, Host: func(c *flotilla.Config) { c.Replication = 1 }})
		id, admin := c.Create("a"), inside.Admin(c.Node(1).Host)
		wantError(t, admin.Set(ctx, "replication", "5"), nil)
		wantError(t, admin.SetKeyspace(ctx, "a", "replication", "1"), nil)
		wantError(t, admin.SetKeyspace(ctx, "a", "read-replicas", "1"), nil)
		time.Sleep(time.Minute) // the replicas move
		entry, _ := c.Node(1).Host.View().FindGroup(id)
		voter, reader := entry.Members.Voters[0], entry.Members.Learners[0]
		meta, _ := c.Node(1).Host.View().FindGroup(0)
		all := c.Running()
		others := slices.DeleteFunc(slices.Clone(all), func(n flotilla.NodeID) bool {
			return n == voter || n == reader
		})
		forwarder := others[slices.IndexFunc(others, func(n flotilla.NodeID) bool { return !meta.Members.IsVoter(n) })]
		started := []flotilla.NodeID{voter, reader, forwarder}

		mustValue(pb.NewLeaseClient(c.Dial(voter, "a")).LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: 1, TTL: 10}))
		mustValue(pb.NewKVClient(c.Dial(voter, "a")).Put(ctx, &pb.PutRequest{Key: []byte("k"), Lease: 1}))
		for _, n := range all {
			c.Kill(n)
		}
		for _, n := range started {
			c.Restart(n)
		}
		time.Sleep(30 * time.Second) // longer than the lease

		read := func(at flotilla.NodeID, serializable bool) (*pb.RangeResponse, error) {
			ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
			defer cancel()
			request := &pb.RangeRequest{Key: []byte("k"), Serializable: serializable}
			return pb.NewKVClient(c.Dial(at, "a")).Range(ctx, request)
		}
		for _, n := range started {
			if tryPut(ctx, c.Dial(n, "a"), "lost", "v") == nil {
				t.Errorf("node %d acknowledges a write", n)
			}
			if _, err := read(n, false); err == nil {
				t.Errorf("node %d answers a linearizable read", n)
			}
		}
		if _, err := read(voter, true); err == nil {
			t.Error("the voter answers a serializable read")
		}
		st := mustValue(c.Client().Survey(ctx))
		g := st.Groups[slices.IndexFunc(st.Groups, func(g protocol.GroupStatus) bool { return g.ID == id })]
		if g.State != protocol.GroupLeaderless || g.Leader != voter {
			t.Errorf("status says %+v", g)
		}
		mustValue(c.Client().ExportKeyspace(ctx, "a", io.Discard))

		for _, n := range others {
			if n != forwarder {
				c.Restart(n)
			}
		}
		eventuallyEquals(t, nil, func() error { return tryPut(ctx, c.Dial(forwarder, "a"), "later", "v") })
		time.Sleep(3 * time.Second) // an expiry would be due
		if mustValue(read(reader, false)).Count != 1 {
			t.Error("the lease has expired while nobody could renew it")
		}
		time.Sleep(20 * time.Second)
		if mustValue(read(reader, false)).Count != 0 {
			t.Error("the lease does not expire any more")
		}
	})
}
