//go:build integration

package keyspaces_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/internal/testutil/poll"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

// watchCluster is a cluster in which one key of the default keyspace is written and watched.
type watchCluster struct {
	*etcdtest.Cluster
	t     *testing.T
	ctx   context.Context
	group flotilla.GroupID
}

func startWatchCluster(t *testing.T, o etcdtest.Options) watchCluster {
	c := etcdtest.Simulate(t, o)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	return watchCluster{c, t, ctx, c.Create(etcd.DefaultKeyspace)}
}

func (w watchCluster) check(err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

func (w watchCluster) await(what string, condition func() bool) {
	w.t.Helper()
	if !poll.Every(5*time.Millisecond).Wait(w.ctx, condition) {
		w.t.Fatal("timed out waiting for ", what)
	}
}

// put may write more than once. It returns the last revision.
func (w watchCluster) put() (revision int64) {
	kv := pb.NewKVClient(w.Dial(1, etcd.DefaultKeyspace))
	w.await("a write", func() bool {
		r, err := kv.Put(w.ctx, &pb.PutRequest{Key: []byte("k")})
		revision = r.GetHeader().GetRevision()
		return err == nil
	})
	return revision
}

// watch begins at the first write. Its result expects each revision up to through.
func (w watchCluster) watch(node flotilla.NodeID) (stream pb.Watch_WatchClient, expect func(through int64)) {
	client, next := pb.NewWatchClient(w.Dial(node, etcd.DefaultKeyspace)), int64(2)
	w.await("a watch", func() bool {
		var err error
		stream, err = client.Watch(w.ctx)
		if err == nil {
			create := &pb.WatchCreateRequest{Key: []byte("k"), StartRevision: next, ProgressNotify: true}
			// Recv has the error
			_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}})
			_, err = stream.Recv()
		}
		return err == nil
	})
	return stream, func(through int64) {
		for next <= through {
			r, err := stream.Recv()
			w.check(err)
			for _, e := range r.Events {
				if e.Kv.ModRevision != next {
					w.t.Fatalf("got %v, want revision %d", e, next)
				}
				next++
			}
		}
	}
}

// flush returns the file of node 1 once it has a revision.
func (w watchCluster) flush(revision int64) (path string) {
	w.await("a flush", func() bool {
		m := w.Node(1).Keyspaces.Store().Lookup(w.group)
		return m != nil && m.Summary().Revision >= revision && m.Flush() == nil
	})
	files, err := filepath.Glob(filepath.Join(w.Node(1).Dir, flotilla.KeyspaceDir, fmt.Sprintf("%d.*", w.group)))
	if len(files) != 1 {
		w.t.Fatalf("the keyspace has the files %v, %v", files, err)
	}
	return files[0]
}

// advanceTicks gives the store of node 1 the ticks after which it closes an unused file.
func (w watchCluster) advanceTicks() {
	for range 100 {
		w.Node(1).Keyspaces.Store().Tick()
	}
}

func TestWatchBeyondTheLimitOfWaitingCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := startWatchCluster(t, etcdtest.Options{Nodes: 2, Host: func(c *flotilla.Config) { c.Replication = 1 }})
		outside := 3 - w.Leader(etcd.DefaultKeyspace)
		w.Node(outside).Keyspaces.UseUpPolls()
		_, expect := w.watch(outside)
		w.put()
		expect(w.put())
	})
}

func TestWatchThatFindsDamageHasItRepaired(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := startWatchCluster(t, etcdtest.Options{Nodes: 3})
		revision, store := w.put(), w.Node(1).Keyspaces.Store()
		path := w.flush(revision)
		damaged := store.Lookup(w.group)
		w.advanceTicks()
		stored, err := os.ReadFile(path)
		w.check(err)
		w.check(os.WriteFile(path, make([]byte, len(stored)), 0o600))
		_, expect := w.watch(1)
		expect(revision)
		w.await("a new replica, without a write", func() bool {
			m := store.Lookup(w.group)
			return m != nil && m != damaged && m.Summary().Revision >= revision
		})
		expect(w.put())
	})
}

func TestIdleWatchLeavesTheFileClosed(t *testing.T) {
	testenv.Require(t, runtime.GOOS == "linux", "/proc")
	synctest.Test(t, func(t *testing.T) {
		w := startWatchCluster(t, etcdtest.Options{
			Server: func(c *etcd.Config) { c.ProgressInterval = 100 * time.Millisecond },
		})
		revision := w.put()
		file, err := os.Stat(w.flush(revision))
		w.check(err)
		open := func() bool {
			all, _ := filepath.Glob("/proc/self/fd/*")
			return slices.ContainsFunc(all, func(fd string) bool {
				info, err := os.Stat(fd)
				return err == nil && os.SameFile(info, file)
			})
		}
		stream, expect := w.watch(1)
		expect(revision)
		w.await("the file to close", func() bool {
			w.advanceTicks()
			return !open()
		})
		w.check(stream.Send(&pb.WatchRequest{
			RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}},
		}))
		for range 3 {
			if r, err := stream.Recv(); err != nil || open() {
				t.Fatalf("after %v, %v the file is open: %v", r, err, open())
			}
		}
	})
}
