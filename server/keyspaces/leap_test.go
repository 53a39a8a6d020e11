//go:build integration

package keyspaces_test

import (
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/mvcc"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

// startWithOneReplica returns a cluster of two nodes, the one with the replica, and the count of
// the events that are read from that.
func startWithOneReplica(t *testing.T) (w watchCluster, replica flotilla.NodeID, read *atomic.Int64) {
	w = startWatchCluster(t, etcdtest.Options{Nodes: 2, Host: func(c *flotilla.Config) { c.Replication = 1 }})
	replica, read = w.Leader(etcd.DefaultKeyspace), new(atomic.Int64)
	w.Node(replica).Keyspaces.AfterSlices(func(s mvcc.Slice) { read.Add(int64(len(s.Events))) })
	return w, replica, read
}

func TestResumingWatchesReadLittle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const keys, streams = 300, 6
		w, replica, read := startWithOneReplica(t)
		kv := pb.NewKVClient(w.Dial(replica, etcd.DefaultKeyspace))
		for i := range keys { // key i is at revision i+2
			_, err := kv.Put(w.ctx, &pb.PutRequest{Key: numbered(i)})
			w.check(err)
		}

		// resume has stream i watch from the revision of key i on. It expects the keys from
		// first(i) to the last.
		resume := func(what string, node flotilla.NodeID, maxEvents int64, first func(i int) int) {
			read.Store(0)
			for i := range streams {
				stream := w.open(node, &pb.WatchCreateRequest{
					Key:           numbered(first(i)),
					RangeEnd:      []byte{0},
					StartRevision: int64(i + 2),
				})
				w.check(expectKeys(stream, first(i), keys, 0))
			}
			if n := read.Load(); n > maxEvents {
				t.Errorf("%s at node %d have read %d events, want at most %d", what, node, n, maxEvents)
			}
		}
		for _, node := range []flotilla.NodeID{replica, 3 - replica} {
			resume("watches of different keys", node, streams*streams, func(i int) int { return keys - 1 - i })
			resume("watches of the same keys", node, 2*20, func(int) int { return keys - 20 })
			resume("watches of many changes", node, 2*keys, func(i int) int { return i })
		}
	})
}

func TestStreamsDoNotRepeatASearchThatHasFailed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// no revision fits in the answer to a failed search
		const revisions, keysEach, streams = 80, 20, 6
		w, replica, _ := startWithOneReplica(t)
		var searches atomic.Int64
		w.Node(replica).Keyspaces.BeforeSlices(func(q mvcc.SliceQuery) {
			if len(q.Ranges) > 0 {
				searches.Add(1)
			}
		})
		for range revisions {
			w.fill(keysEach, 1)
		}

		for i := range streams {
			start := int64(2 + streams - i)
			r, err := w.open(replica, &pb.WatchCreateRequest{RangeEnd: []byte{0}, StartRevision: start}).Recv()
			w.check(err)
			if r.Events[0].Kv.ModRevision != start {
				t.Errorf("the watch from revision %d begins with %v", start, r.Events[0])
			}
		}
		if n := searches.Load(); n != 1 {
			t.Errorf("%d streams have had %d searches", streams, n)
		}
	})
}

// The two feeds and the stream that falls behind each read one slice, to find that the revision is
// large. A feed reads all of it only if its watches want many of the events.
func TestLargeRevisionIsReadAtMostOnceForWatchesOfOtherKeys(t *testing.T) {
	const keys, streams = 3500, 10 // two slices
	for _, c := range []struct{ wanted, leaps, maxEvents int }{{1, 3, 3 * keys}, {200, 2, 3*keys + 400}} {
		synctest.Test(t, func(t *testing.T) {
			w, replica, _ := startWithOneReplica(t)
			var leaps, events atomic.Int64
			w.Node(replica).Keyspaces.AfterSlices(func(s mvcc.Slice) {
				events.Add(int64(len(s.Events)))
				if s.Leapt {
					leaps.Add(1)
				}
			})
			w.fill(keys, 1)
			var others []pb.Watch_WatchClient
			for i := range streams {
				others = append(others, w.open(flotilla.NodeID(1+i%2), &pb.WatchCreateRequest{
					Key:      []byte("k"),
					RangeEnd: fmt.Append(nil, "l", i),
				}))
			}

			touched := w.open(3-replica, &pb.WatchCreateRequest{
				Key:      numbered(keys - c.wanted),
				RangeEnd: numbered(keys),
			})
			w.deleteAll()
			revision := w.put()
			w.check(expectKeys(touched, keys-c.wanted, keys, 0))
			for _, stream := range others {
				r, err := stream.Recv()
				w.check(err)
				if len(r.Events) != 1 || r.Events[0].Kv.ModRevision != revision {
					t.Fatalf("got %v, want the put at revision %d", r, revision)
				}
			}

			if leaps.Load() != int64(c.leaps) || events.Load() > int64(c.maxEvents) {
				t.Errorf("%+v: the feeds and watches have leapt %d times, and read %d events",
					c, leaps.Load(), events.Load())
			}
		})
	}
}
