//go:build integration

package keyspaces_test

import (
	"bytes"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"flotilla"
	"flotilla/mvcc"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

// fill writes that many keys, a hundred in each revision, and returns the last revision.
func (w watchCluster) fill(keys, valueBytes int) (revision int64) {
	kv := pb.NewKVClient(w.Dial(1, etcd.DefaultKeyspace))
	for first := 0; first < keys; first += 100 {
		var txn pb.TxnRequest
		for i := first; i < min(first+100, keys); i++ {
			put := &pb.PutRequest{Key: numbered(i), Value: make([]byte, valueBytes)}
			txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
		}
		r, err := kv.Txn(w.ctx, &txn)
		w.check(err)
		revision = r.Header.Revision
	}
	return revision
}

func numbered(i int) []byte { return fmt.Appendf(nil, "%0200d", i) }

func (w watchCluster) deleteAll() {
	_, err := pb.NewKVClient(w.Dial(1, etcd.DefaultKeyspace)).DeleteRange(
		w.ctx,
		&pb.DeleteRangeRequest{Key: []byte{0}, RangeEnd: []byte{0}},
	)
	w.check(err)
}

// open returns a stream with one watch. Little is sent to it before it is read.
func (w watchCluster) open(node flotilla.NodeID, r *pb.WatchCreateRequest) pb.Watch_WatchClient {
	conn := w.Dial(
		node,
		etcd.DefaultKeyspace,
		grpc.WithStaticStreamWindowSize(64<<10),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(1<<30)),
	)
	stream, err := pb.NewWatchClient(conn).Watch(w.ctx)
	w.check(err)
	w.check(stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: r}}))
	_, err = stream.Recv()
	w.check(err)
	return stream
}

// expectKeys wants one event for each key from first to before end, with a previous value of
// that size.
func expectKeys(stream pb.Watch_WatchClient, first, end, prevBytes int) error {
	for first < end {
		r, err := stream.Recv()
		if err != nil || r.Canceled {
			return fmt.Errorf("before key %d: %v, %v", first, r, err)
		}
		for _, e := range r.Events {
			if !bytes.Equal(e.Kv.Key, numbered(first)) || len(e.PrevKv.GetValue()) != prevBytes {
				return fmt.Errorf("got key %s after %d bytes, want key %d after %d",
					e.Kv.Key, len(e.PrevKv.GetValue()), first, prevBytes)
			}
			first++
		}
	}
	return nil
}

func (w watchCluster) countSlices() *atomic.Int64 {
	var n atomic.Int64
	w.Node(1).Keyspaces.BeforeSlices(func(mvcc.SliceQuery) { n.Add(1) })
	return &n
}

func TestStreamsShareTheSlicesOfALargeRevision(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// three slices without previous values, five with them
		const keys, valueBytes, streams = 7000, 100, 40
		w := startWatchCluster(t, etcdtest.Options{})
		reads := w.countSlices()
		w.fill(keys, valueBytes)
		everything := &pb.WatchCreateRequest{RangeEnd: []byte{0}, PrevKv: true, Fragment: true}
		slow := w.open(1, everything)
		var fast sync.WaitGroup
		for i := range streams {
			r, first, end, prev := everything, 0, keys, valueBytes
			if i > 3 { // each wants another part
				first, end, prev = i*100, i*100+50, 0
				r = &pb.WatchCreateRequest{Key: numbered(first), RangeEnd: numbered(end)}
			}
			stream := w.open(1, r)
			fast.Go(func() {
				if err := expectKeys(stream, first, end, prev); err != nil {
					t.Errorf("stream %d: %v", i, err)
				}
			})
		}

		w.deleteAll()
		fast.Wait()
		if n := reads.Load(); n > 2*streams { // on an idle machine, about 12
			t.Errorf("%d streams have read %d slices", streams, n)
		}

		memory := w.Node(1).Keyspaces.Tenant(w.group).Memory
		w.await("the slow stream to keep only its fragment", func() bool {
			return memory.Used() < streams*50<<10+3<<19
		})
		w.check(expectKeys(slow, 0, keys, valueBytes))
	})
}

// A few previous values lie between events that need none. One node has no replica.
func TestLargeRevisionHasPreviousValuesWhereTheyAreWanted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const keys, valueBytes = 7000, 100
		w := startWatchCluster(t, etcdtest.Options{Nodes: 2, Host: func(c *flotilla.Config) { c.Replication = 1 }})
		w.Leader(etcd.DefaultKeyspace)
		revision := w.fill(keys, valueBytes)
		w.deleteAll()
		for node := range flotilla.NodeID(2) {
			for _, part := range [][2]int{{0, 1}, {1500, 5500}, {keys - 1, keys}} {
				r := &pb.WatchCreateRequest{
					Key:           numbered(part[0]),
					RangeEnd:      numbered(part[1]),
					PrevKv:        true,
					StartRevision: revision + 1,
				}
				w.check(expectKeys(w.open(node+1, r), part[0], part[1], valueBytes))
			}
		}
	})
}

func TestFeedReservesBeforeItReadsAndLittleWhileItWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := startWatchCluster(t, etcdtest.Options{})
		memory := w.Node(1).Keyspaces.Tenant(w.group).Memory
		w.Node(1).Keyspaces.BeforeSlices(func(q mvcc.SliceQuery) {
			if used := memory.Used(); used < 2*int64(q.MaxBytes) {
				t.Errorf("%d bytes are read while the keyspace holds %d", q.MaxBytes, used)
			}
		})
		stream := w.open(1, &pb.WatchCreateRequest{RangeEnd: []byte{0}})
		w.fill(1, 100<<10)
		w.check(expectKeys(stream, 0, 1, 0))
		w.await("an idle watch to cost little", func() bool { return memory.Used() < 80<<10 })
	})
}

func TestWatchGoesOnWhenIdleStreamsHoldTheWholeShare(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := startWatchCluster(t, etcdtest.Options{Memory: 512 << 20})
		revision := w.fill(1, 900<<10)
		stream := w.open(1, &pb.WatchCreateRequest{Key: []byte("other")})
		memory := w.Node(1).Keyspaces.Tenant(w.group).Memory
		w.await("the put's memory to come back", func() bool { return memory.Used() < 80<<10 })
		forTheWatch := memory.Reservation()
		// the stream may still be reserving memory for its window of 64 KiB when the watch is made
		forTheWatch.Count(96 << 10)
		for memory.Reservation().TryTake(1<<10) == nil {
		}
		forTheWatch.Close()
		create := &pb.WatchCreateRequest{RangeEnd: []byte{0}, StartRevision: revision}
		w.check(stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}))
		w.check(expectKeys(stream, 0, 1, 0))
	})
}

func TestWatchLeavesAReadThatHangsAtAnUnhealthyReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := startWatchCluster(t, etcdtest.Options{Nodes: 3})
		var first sync.Once
		hung := make(chan struct{})
		w.Node(1).Keyspaces.BeforeSlices(func(mvcc.SliceQuery) {
			hangs := false
			first.Do(func() { hangs = true })
			if hangs {
				close(hung)
				<-t.Context().Done()
			}
		})
		w.await("the replica to serve", func() bool { return w.Node(1).Host.Group(w.group).Condition().Serves() })
		_, expect := w.watch(1)
		revision := w.put()
		<-hung
		w.Node(1).Host.ReportDamage(w.group, errors.New("the test says so"))
		expect(revision)
	})
}

// A walk counts the events of a slice to know its position, unless the slice reports a compaction
// that may have removed some.
func TestSliceReportsACompactionJustBeforeIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := startWatchCluster(t, etcdtest.Options{})
		revision, node := w.fill(10, 1), w.Node(1).Keyspaces
		node.BeforeSlices(func(mvcc.SliceQuery) {
			client := pb.NewKVClient(w.Dial(1, etcd.DefaultKeyspace))
			_, err := client.Compact(w.ctx, &pb.CompactionRequest{Revision: revision})
			if err != nil {
				t.Error(err)
			}
		})
		if got, err := node.CompactedInSlice(w.ctx, w.group, revision); err != nil || got != revision {
			t.Errorf("got compact revision %d, %v; want %d", got, err, revision)
		}
	})
}
