package etcd_test

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"

	"flotilla"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

// place waits until just these nodes of four have replicas of the default keyspace. If placement undoes the move, it asks again.
func (w *watchClient) place(c *etcdtest.Cluster, voters ...flotilla.NodeID) {
	w.Helper()
	g := c.Create(etcd.DefaultKeyspace)
	w.retry(func() error {
		if placed, _ := c.Node(1).Host.View().FindGroup(g); !slices.Equal(placed.Voters, voters) {
			return errors.Join(errors.New("other voters are wanted"), c.Node(1).Host.Admin().PlaceGroup(w.ctx, g, voters, nil, 0))
		}
		for id := flotilla.NodeID(1); id <= 4; id++ {
			if r, here := c.Node(id).Host.Replica(g); here != slices.Contains(voters, id) || here && !slices.Equal(r.Voters, voters) {
				return fmt.Errorf("node %d has %+v", id, r)
			}
		}
		return nil
	})
}

func TestWatchOutlivesItsReplica(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 4})
		w, writer := newWatchClient(t, c, 3), newWatchClient(t, c, 1)
		w.place(c, 1, 2, 3)
		first := w.put("k", "")
		w.create(&pb.WatchCreateRequest{Key: []byte("k"), PrevKv: true, StartRevision: first + 1})
		had := w.expectRun(first, writer.put("k", "replica here"))

		w.place(c, 1, 2, 4)
		had = w.expectRun(had, writer.put("k", "replica gone"))
		late := newWatchClient(t, c, 3)
		late.create(&pb.WatchCreateRequest{Key: []byte("k"), PrevKv: true, StartRevision: first + 1})
		late.expectRun(first, had)

		w.place(c, 1, 2, 3)
		had = w.expectRun(had, writer.put("k", "replica back"))

		c.Node(3).Host.ReportDamage(c.Create(etcd.DefaultKeyspace), errors.New("the test says so"))
		w.expectRun(had, writer.put("k", "replica out of service"))
	})
}

func TestWatchWithoutAReplicaOutlivesEachMember(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 4})
		g := c.Create(etcd.DefaultKeyspace)
		placed, _ := c.Node(c.Leader(etcd.DefaultKeyspace)).Host.View().FindGroup(g)
		outside := flotilla.NodeID(1)
		for placed.Hosted(outside) {
			outside++
		}
		w := newWatchClient(t, c, outside)
		had := w.put("k", "")
		w.create(&pb.WatchCreateRequest{Key: []byte("k"), PrevKv: true, StartRevision: had + 1})
		for _, member := range placed.Voters {
			c.Kill(member)
			had = w.expectRun(had, newWatchClient(t, c, c.Leader(etcd.DefaultKeyspace)).put("k", ""))
			c.Restart(member)
		}
	})
}

func TestCompactionRightBehindAWriteKeepsWatches(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 3, Host: func(cfg *flotilla.Config) { cfg.Replication = 1 }})
		var all []*watchClient
		for id := range flotilla.NodeID(3) {
			all = append(all, newWatchClient(t, c, id+1))
		}
		writer := all[c.Leader(etcd.DefaultKeyspace)-1]
		had := writer.put("k", "")
		for _, w := range all {
			w.create(&pb.WatchCreateRequest{Key: []byte("k"), PrevKv: true, StartRevision: had + 1})
		}
		for range 20 {
			writer.put("k", "")
			last := writer.put("k", "")
			writer.compact(last)
			for _, w := range all {
				w.expectRun(had, last)
			}
			had = last
		}
	})
}

// severable is a socket that loses all packets while severed is set.
type severable struct {
	net.PacketConn
	severed atomic.Bool
}

func (s *severable) WriteTo(p []byte, to net.Addr) (int, error) {
	if s.severed.Load() {
		return len(p), nil
	}
	return s.PacketConn.WriteTo(p, to)
}

func (s *severable) ReadFrom(p []byte) (int, net.Addr, error) {
	for {
		if n, from, err := s.PacketConn.ReadFrom(p); err != nil || !s.severed.Load() {
			return n, from, err
		}
	}
}

func TestWatchAtANodeThatIsCutOff(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		var link severable
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 3, Host: func(cfg *flotilla.Config) {
			if cfg.SnapshotThreshold = 64 << 10; cfg.NodeID == 3 {
				link.PacketConn, cfg.Conn = cfg.Conn, &link
			}
		}, Server: func(cfg *etcd.Config) { cfg.ElectionTimeout = 100 * time.Millisecond }})
		g, writer := c.Create(etcd.DefaultKeyspace), newWatchClient(t, c, 1)
		had := writer.put("k", "")
		overtaken, unaffected := newWatchClient(t, c, 3), newWatchClient(t, c, 3)
		overtaken.create(&pb.WatchCreateRequest{Key: []byte("k")})
		unaffected.create(&pb.WatchCreateRequest{Key: []byte("k"), PrevKv: true, StartRevision: had + 6})
		demanding, err := pb.NewWatchClient(c.Dial(3, etcd.DefaultKeyspace)).Watch(metadata.AppendToOutgoingContext(writer.ctx, "hasleader", "true"))
		writer.check(err)

		link.severed.Store(true)
		if _, err := demanding.Recv(); !errors.Is(err, rpctypes.ErrGRPCNoLeader) {
			t.Fatalf("a stream that requires a leader got %v", err)
		}
		var last int64
		for range 20 { // the log is cut, so node 3 will need a snapshot
			last = writer.put("k", strings.Repeat("v", 64<<10))
		}
		writer.compact(had + 5)
		for id := range flotilla.NodeID(2) {
			newWatchClient(t, c, id+1).retry(func() error {
				_, err := c.Node(id + 1).Host.Group(g).Snapshot(writer.ctx)
				return err
			})
		}
		overtaken.requestProgress()
		overtaken.expect(had, &pb.WatchResponse{WatchId: -1})

		link.severed.Store(false)
		unaffected.expectRun(had+5, last)
		// If the leader was slow to cut its log, the events come after all.
		r := overtaken.next()
		if told, served := r.Canceled && r.CompactRevision == had+5, len(r.Events) > 0 && r.Events[0].Kv.ModRevision == had+1; !told && !served {
			t.Fatalf("after revision %d came %.200v", had, r)
		}
	})
}

func TestIdleWatchesLetTheirGroupSleep(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 4, Server: func(cfg *etcd.Config) { cfg.ProgressInterval = 100 * time.Millisecond }})
		var w *watchClient
		for id := range flotilla.NodeID(4) {
			w = newWatchClient(t, c, id+1)
			w.create(&pb.WatchCreateRequest{ProgressNotify: true})
		}
		w.retry(func() error {
			if r, _ := c.Node(c.Leader(etcd.DefaultKeyspace)).Host.Replica(c.Create(etcd.DefaultKeyspace)); !r.Asleep {
				return errors.New("the group is awake")
			}
			return nil
		})
	})
}
