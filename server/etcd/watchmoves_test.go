//go:build integration

package etcd_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"

	"flotilla"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

// moveReplicas waits until just these nodes of four have replicas of the default keyspace. If
// placement undoes the move, it asks again.
func (w *watchClient) moveReplicas(c *etcdtest.Cluster, voters ...flotilla.NodeID) {
	w.Helper()
	g := c.Create(etcd.DefaultKeyspace)
	w.retry(func() error {
		if entry, _ := c.Node(1).Host.View().FindGroup(g); !slices.Equal(entry.Voters, voters) {
			return errors.Join(
				errors.New("other voters are wanted"),
				c.Node(1).Host.Admin().PlaceGroup(w.ctx, g, voters, nil, 0),
			)
		}
		for id := flotilla.NodeID(1); id <= 4; id++ {
			r, here := c.Node(id).Host.Replica(g)
			if here != slices.Contains(voters, id) || here && !slices.Equal(r.Voters, voters) {
				return fmt.Errorf("node %d has %+v", id, r)
			}
		}
		return nil
	})
}

func TestWatchOutlivesItsReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 4})
		w, writer := newWatchClient(t, c, 3), newWatchClient(t, c, 1)
		w.moveReplicas(c, 1, 2, 3)
		first := w.put("k", "")
		w.create(&pb.WatchCreateRequest{Key: []byte("k"), PrevKv: true, StartRevision: first + 1})
		seen := w.expectRun(first, writer.put("k", "replica here"))

		w.moveReplicas(c, 1, 2, 4)
		seen = w.expectRun(seen, writer.put("k", "replica gone"))
		late := newWatchClient(t, c, 3)
		late.create(&pb.WatchCreateRequest{Key: []byte("k"), PrevKv: true, StartRevision: first + 1})
		late.expectRun(first, seen)

		w.moveReplicas(c, 1, 2, 3)
		seen = w.expectRun(seen, writer.put("k", "replica back"))

		c.Node(3).Host.ReportDamage(c.Create(etcd.DefaultKeyspace), errors.New("the test says so"))
		w.expectRun(seen, writer.put("k", "replica out of service"))
	})
}

func TestWatchWithoutAReplicaOutlivesEachMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 4})
		g := c.Create(etcd.DefaultKeyspace)
		entry, _ := c.Node(c.Leader(etcd.DefaultKeyspace)).Host.View().FindGroup(g)
		outside := flotilla.NodeID(1)
		for entry.Hosted(outside) {
			outside++
		}
		w := newWatchClient(t, c, outside)
		seen := w.put("k", "")
		w.create(&pb.WatchCreateRequest{Key: []byte("k"), PrevKv: true, StartRevision: seen + 1})
		for _, member := range entry.Voters {
			c.Kill(member)
			seen = w.expectRun(seen, newWatchClient(t, c, c.Leader(etcd.DefaultKeyspace)).put("k", ""))
			c.Restart(member)
		}
	})
}

func TestCompactionRightBehindAWriteKeepsWatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 3, Host: func(cfg *flotilla.Config) { cfg.Replication = 1 }})
		var all []*watchClient
		for id := range flotilla.NodeID(3) {
			all = append(all, newWatchClient(t, c, id+1))
		}

		writer := all[c.Leader(etcd.DefaultKeyspace)-1]
		seen := writer.put("k", "")
		for _, w := range all {
			w.create(&pb.WatchCreateRequest{Key: []byte("k"), PrevKv: true, StartRevision: seen + 1})
		}

		for range 20 {
			writer.put("k", "")
			last := writer.put("k", "")
			writer.compact(last)
			for _, w := range all {
				w.expectRun(seen, last)
			}
			seen = last
		}
	})
}

func TestWatchAtANodeThatIsCutOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var link lossySocket
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 3, Host: func(cfg *flotilla.Config) {
			cfg.SnapshotThreshold = 64 << 10
			if cfg.NodeID == 3 {
				link.PacketConn, cfg.Conn = cfg.Conn, &link
			}
		}, Server: func(cfg *etcd.Config) { cfg.ElectionTimeout = 100 * time.Millisecond }})
		g, writer := c.Create(etcd.DefaultKeyspace), newWatchClient(t, c, 1)
		seen := writer.put("k", "")
		overtaken, unaffected := newWatchClient(t, c, 3), newWatchClient(t, c, 3)
		overtaken.create(&pb.WatchCreateRequest{Key: []byte("k")})
		unaffected.create(&pb.WatchCreateRequest{Key: []byte("k"), PrevKv: true, StartRevision: seen + 6})
		requireLeaderStream, err := pb.NewWatchClient(c.Dial(3, etcd.DefaultKeyspace)).Watch(
			metadata.AppendToOutgoingContext(writer.ctx, "hasleader", "true"),
		)
		writer.check(err)

		link.dropAll.Store(true)
		if _, err := requireLeaderStream.Recv(); !errors.Is(err, rpctypes.ErrGRPCNoLeader) {
			t.Fatalf("a stream that requires a leader got %v", err)
		}

		var last int64
		for range 20 { // the log is compacted, so node 3 will need a snapshot
			last = writer.put("k", strings.Repeat("v", 64<<10))
		}

		writer.compact(seen + 5)
		for id := range flotilla.NodeID(2) {
			newWatchClient(t, c, id+1).retry(func() error {
				_, err := c.Node(id + 1).Host.Group(g).Snapshot(writer.ctx)
				return err
			})
		}

		overtaken.requestProgress()
		overtaken.expect(seen, &pb.WatchResponse{WatchId: -1})

		link.dropAll.Store(false)
		unaffected.expectRun(seen+5, last)
		// If the leader was slow to compact its log, the events come after all.
		r := overtaken.next()
		cancelled := r.Canceled && r.CompactRevision == seen+5
		served := len(r.Events) > 0 && r.Events[0].Kv.ModRevision == seen+1
		if !cancelled && !served {
			t.Fatalf("after revision %d came %.200v", seen, r)
		}
	})
}

func TestIdleWatchesLetTheirGroupSleep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{
			Nodes:  4,
			Server: func(cfg *etcd.Config) { cfg.ProgressInterval = 100 * time.Millisecond },
		})
		var w *watchClient
		for id := range flotilla.NodeID(4) {
			w = newWatchClient(t, c, id+1)
			w.create(&pb.WatchCreateRequest{ProgressNotify: true})
		}
		w.retry(func() error {
			r, _ := c.Node(c.Leader(etcd.DefaultKeyspace)).Host.Replica(c.Create(etcd.DefaultKeyspace))
			if !r.Asleep {
				return errors.New("the group is awake")
			}
			return nil
		})
	})
}
