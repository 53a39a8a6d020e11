package etcd_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"flotilla"
	"flotilla/internal/admin/status/diagnose"
	"flotilla/internal/format/mvccwire"
	"flotilla/server/etcd/etcdtest"
	"flotilla/server/internal/dryrun"
)

// unheardCluster has a keyspace on three of its four nodes, and can keep the leader from hearing
// its followers.
type unheardCluster struct {
	*etcdtest.Cluster
	t       *testing.T
	group   flotilla.GroupID
	sockets map[flotilla.NodeID]*lossySocket
	conns   map[flotilla.NodeID]*grpc.ClientConn
	// origin and follower are the other voters, and outsider has no replica.
	leader, origin, follower, outsider flotilla.NodeID
}

func newUnheardCluster(t *testing.T) *unheardCluster {
	c := &unheardCluster{
		t:       t,
		sockets: map[flotilla.NodeID]*lossySocket{},
		conns:   map[flotilla.NodeID]*grpc.ClientConn{},
	}
	c.Cluster = etcdtest.Simulate(t, etcdtest.Options{
		Nodes:     4,
		RoundTrip: 10 * time.Millisecond,
		Host: func(cfg *flotilla.Config) {
			c.sockets[cfg.NodeID] = &lossySocket{PacketConn: cfg.Conn}
			cfg.Conn = c.sockets[cfg.NodeID]
		},
	})
	c.group = c.Create("default")
	time.Sleep(5 * time.Second) // for the leadership to settle
	c.leader = c.Leader("default")
	replica, _ := c.Node(c.leader).Host.Replica(c.group)
	for _, id := range c.Running() {
		c.conns[id] = c.Dial(id, "default")
		mustValue(pb.NewKVClient(c.conns[id]).Put(t.Context(), &pb.PutRequest{Key: []byte("warm")}))
		switch {
		case !slices.Contains(replica.Voters, id):
			c.outsider = id
		case id != c.leader:
			c.origin, c.follower = id, c.origin
		}
	}
	return c
}

// answerAtOrigin calls write, which must make one write through c.origin. It returns while the
// leader has not committed that write, because no acknowledgement reaches it for a while.
func (c *unheardCluster) answerAtOrigin(write func(*grpc.ClientConn)) {
	c.t.Helper()
	time.Sleep(time.Second) // for the connections to recover from the last loss
	leader := c.Node(c.leader).Host
	logEnd := func() flotilla.Index {
		index, _, _ := leader.Group(c.group).LogEnd()
		return index
	}
	loseTo := func(addr *string) {
		c.sockets[c.origin].losesTo.Store(addr)
		c.sockets[c.follower].losesTo.Store(addr)
	}

	before := logEnd()
	go func() {
		for logEnd() == before && c.t.Context().Err() == nil {
			time.Sleep(time.Millisecond)
		}
		loseTo(new(c.sockets[c.leader].LocalAddr().String()))
		time.Sleep(100 * time.Millisecond)
		loseTo(nil)
	}()
	write(c.conns[c.origin])
	if replica, _ := leader.Replica(c.group); replica.Leader != c.leader || replica.Commit > before {
		c.t.Fatalf("the write was not answered before its leader had committed it: %+v", replica)
	}
}

// put has the origin acknowledge a put, and returns its revision.
func (c *unheardCluster) put(value string) (revision int64) {
	c.t.Helper()
	c.answerAtOrigin(func(conn *grpc.ClientConn) {
		request := &pb.PutRequest{Key: []byte("k"), Value: []byte(value)}
		revision = mustValue(pb.NewKVClient(conn).Put(c.t.Context(), request)).Header.Revision
	})
	return revision
}

// keepAlive renews a lease, and returns the TTL of the response.
func (c *unheardCluster) keepAlive(conn *grpc.ClientConn, lease int64) int64 {
	ctx, cancel := context.WithCancel(c.t.Context())
	defer cancel()
	stream := mustValue(pb.NewLeaseClient(conn).LeaseKeepAlive(ctx))
	must(c.t, stream.Send(&pb.LeaseKeepAliveRequest{ID: lease}))
	return mustValue(stream.Recv()).TTL
}

func (c *unheardCluster) grant(conn *grpc.ClientConn, ttl int64) (lease int64) {
	return mustValue(pb.NewLeaseClient(conn).LeaseGrant(c.t.Context(), &pb.LeaseGrantRequest{TTL: ttl})).ID
}

func (c *unheardCluster) checkGet(at flotilla.NodeID) error {
	want := fmt.Sprint("for node ", at)
	c.put(want)
	return equal(mustValue(valueAt(c.t.Context(), c.conns[at], "k")), want)
}

// A watch from now must not begin before the write, or its client would hear of that as news.
func (c *unheardCluster) checkNewWatch(at flotilla.NodeID) error {
	ctx, cancel := context.WithCancel(c.t.Context())
	defer cancel()
	revision := c.put("before the watch")
	stream := mustValue(pb.NewWatchClient(c.conns[at]).Watch(ctx))
	create := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("k")}}
	must(c.t, stream.Send(&pb.WatchRequest{RequestUnion: create}))
	return equal(mustValue(stream.Recv()).Header.Revision, revision)
}

func (c *unheardCluster) checkProgress(at flotilla.NodeID) error {
	ctx, cancel := context.WithCancel(c.t.Context())
	defer cancel()
	stream := mustValue(pb.NewWatchClient(c.conns[at]).Watch(ctx))
	create := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("quiet")}}
	must(c.t, stream.Send(&pb.WatchRequest{RequestUnion: create}))
	mustValue(stream.Recv())

	revision := c.put("before the request for progress")
	progress := &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}
	must(c.t, stream.Send(&pb.WatchRequest{RequestUnion: progress}))
	return equal(mustValue(stream.Recv()).Header.Revision, revision)
}

func (c *unheardCluster) checkKeepAliveAfterGrant(at flotilla.NodeID) error {
	var lease int64
	c.answerAtOrigin(func(conn *grpc.ClientConn) { lease = c.grant(conn, 60) })
	return equal(c.keepAlive(c.conns[at], lease), 60)
}

func (c *unheardCluster) checkKeepAliveAfterRevoke(at flotilla.NodeID) error {
	lease := c.grant(c.conns[at], 60)
	c.answerAtOrigin(func(conn *grpc.ClientConn) {
		mustValue(pb.NewLeaseClient(conn).LeaseRevoke(c.t.Context(), &pb.LeaseRevokeRequest{ID: lease}))
	})
	return equal(c.keepAlive(c.conns[at], lease), 0)
}

// The lease is long, so that its renewal goes through the log. The check leaves out the read that
// etcd's API makes first, because a follower may finish that before the leader has applied it all.
func (c *unheardCluster) checkTimeToLive(at flotilla.NodeID) error {
	const ttl = 600 * time.Second
	lease := c.grant(c.conns[at], int64(ttl.Seconds()))
	c.answerAtOrigin(func(conn *grpc.ClientConn) { c.keepAlive(conn, lease) })
	left := mustValue(c.Node(at).Keyspaces.TimeToLive(c.t.Context(), c.group, lease, ttl))
	return equal(left.Round(time.Second), ttl)
}

func (c *unheardCluster) checkDiagnosis(at flotilla.NodeID) error {
	revision := c.put("before the diagnosis")
	return equal(c.Node(at).Keyspaces.Diagnose(c.t.Context(), diagnose.Query{Group: c.group}).Space.Revision, revision)
}

// The status shows the figures of the leader, whichever node is asked.
func (c *unheardCluster) checkStatus(flotilla.NodeID) error {
	revision := c.put("before the status")
	return equal(c.Node(c.leader).Keyspaces.Figures()[0].Revision, revision)
}

// Scripts take the revision in the leader's answer to Status for the latest.
func (c *unheardCluster) checkEndpointStatus(flotilla.NodeID) error {
	revision := c.put("before the endpoint's status")
	status := mustValue(pb.NewMaintenanceClient(c.conns[c.leader]).Status(c.t.Context(), &pb.StatusRequest{}))
	return equal(status.Header.Revision, revision)
}

// `flotilla apply` makes no read if the leader says that it is up to date.
func (c *unheardCluster) checkQuota(at flotilla.NodeID) error {
	quota := (100 + int64(at)) << 20
	c.answerAtOrigin(func(*grpc.ClientConn) {
		mustValue(c.Node(c.origin).Host.Group(c.group).Propose(c.t.Context(), mvccwire.SetQuota(quota)))
	})
	size := mustValue(dryrun.SizesService.Call(c.t.Context(), c.Node(at).Host, c.leader, []flotilla.GroupID{c.group}))[0]
	if !size.Leads {
		return nil
	}
	return equal(size.Quota, quota)
}

func TestWriteThatAFollowerHasAnsweredShowsAtEveryNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newUnheardCluster(t)
		checks := []struct {
			name string
			run  func(at flotilla.NodeID) error
		}{
			{"a get", c.checkGet},
			{"a new watch", c.checkNewWatch},
			{"a request for progress", c.checkProgress},
			{"a keep-alive after a grant", c.checkKeepAliveAfterGrant},
			{"a keep-alive after a revoke", c.checkKeepAliveAfterRevoke},
			{"the time to live after a renewal", c.checkTimeToLive},
			{"a diagnosis", c.checkDiagnosis},
			{"the status", c.checkStatus},
			{"the leader's answer to Status", c.checkEndpointStatus},
			{"the quota", c.checkQuota},
		}
		roles := []string{"the leader", "the other follower", "the node without a replica"}
		for _, check := range checks {
			for i, at := range []flotilla.NodeID{c.leader, c.follower, c.outsider} {
				if err := check.run(at); err != nil {
					t.Errorf("%s at %s: %v", check.name, roles[i], err)
				}
			}
		}
	})
}
