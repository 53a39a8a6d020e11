//go:build integration

package link_test

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sync/errgroup"

	"flotilla/internal/testutil/sparse"
	"flotilla/server/link"
)

// heavyValue in the copy's last revisions makes a backlog of little more than one batch look dearer
// than a snapshot.
var heavyValue = strings.Repeat("v", 64<<10)

// writeBacklog makes a little more than one of etcd's batches of revisions, and returns the last.
func (w *testCluster) writeBacklog() int64 {
	w.t.Helper()
	var writers errgroup.Group
	writers.SetLimit(128)
	for i := range 1010 {
		writers.Go(func() error {
			_, err := w.source.Put(w.t.Context(), &pb.PutRequest{
				Key:   fmt.Append(nil, "backlog/", i%50),
				Value: fmt.Append(nil, i),
			})
			return err
		})
	}

	w.ok(nil, writers.Wait())
	deleted, err := w.source.DeleteRange(w.t.Context(), &pb.DeleteRangeRequest{
		Key:      []byte("backlog/1"),
		RangeEnd: []byte("backlog/3"),
	})
	w.ok(deleted, err)
	return deleted.Header.Revision
}

func TestLongBacklogComesFromASnapshotAndEndsNoWatch(t *testing.T) {
	simulate(t, 1, func(t *testing.T, w *testCluster) {
		compacted := w.put("k", "1")
		next := w.put("k", heavyValue) + 1
		w.follow(link.Options{})
		id := w.id()
		w.ok(nil, w.links().TreatSourceAsEtcd(id))
		watch, err := w.copy.Watch(t.Context())
		w.ok(nil, err)
		create := &pb.WatchCreateRequest{Key: []byte{0}, RangeEnd: []byte{0}, StartRevision: next}
		w.ok(nil, watch.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}))
		w.setProxies(refuse)
		w.compactSource(compacted)
		last := w.writeBacklog()
		w.setProxies(pass)
		w.awaitHealthy()
		if took := w.links().TookSnapshot(w.id()); !took || w.id() != id {
			t.Fatalf("a snapshot was taken: %v; the group was %d, and is %d", took, id, w.id())
		}

		for next <= last {
			r, err := watch.Recv()
			w.ok(r, err)
			for _, e := range r.Events {
				if e.Kv.ModRevision > next {
					t.Fatalf("the watch has skipped from revision %d to %d", next, e.Kv.ModRevision)
				}
				next = e.Kv.ModRevision + 1
			}
		}
	})
}

func TestRestoredSourceWithALongBacklogLeavesTheCopyAlone(t *testing.T) {
	simulate(t, 1, func(t *testing.T, w *testCluster) {
		s, backup := newTestCluster(t, 1), t.TempDir()
		s.put("k", "1")
		shared := s.put("k", "2")
		s.whileStopped(func(dir string) error { return os.CopyFS(backup, sparse.DirFS(dir)) })
		last := s.put("k", heavyValue)
		w.proxies[0].routeTo(s, 1)
		w.follow(link.Options{})
		w.ok(nil, w.links().TreatSourceAsEtcd(w.id()))
		w.setProxies(refuse)
		s.whileStopped(func(dir string) error {
			return errors.Join(os.RemoveAll(dir), os.CopyFS(dir, sparse.DirFS(backup)))
		})
		s.put("k", "other")
		s.compactSource(shared)
		s.writeBacklog()
		w.setProxies(pass)
		w.awaitProblem(link.Restored)
		before := w.proxies[0].received.Load()
		time.Sleep(25 * time.Second) // the source is checked again twice
		if got := w.machineOf("copy").Summary(); got.Revision != last || got.Compacted != 0 {
			t.Errorf("the copy had revision %d and its whole history: %+v", last, got)
		}
		if bytes := w.proxies[0].received.Load() - before; bytes > 10<<10 {
			t.Errorf("checking again has cost the source %d bytes", bytes)
		}
	})
}

func TestNewCopyReadsNoKeysAtTheSource(t *testing.T) {
	simulate(t, 1, func(t *testing.T, w *testCluster) {
		w.put(heavyValue, "") // a list of the keys would be as large as the snapshot
		w.follow(link.Options{})
		w.awaitHealthy()
		old := w.id()
		w.setProxies(refuse)
		w.put("k", "1")
		w.compactSource(w.put("k", "2"))
		w.put("k", "3")
		before := w.proxies[0].received.Load()
		stream, err := w.source.Snapshot(t.Context(), &pb.SnapshotRequest{})
		w.ok(nil, err)
		first, err := stream.Recv()
		w.ok(first, err)
		w.setProxies(pass)
		w.within(20*time.Second, "a new copy", func() bool { return w.id() != old })
		snapshot := int64(first.RemainingBytes) + int64(len(first.Blob))
		if bytes := w.proxies[0].received.Load() - before; bytes > snapshot+int64(len(heavyValue))/2 {
			t.Errorf("the source has sent %d bytes, and its snapshot has %d", bytes, snapshot)
		}
	})
}
