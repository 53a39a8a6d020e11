package etcd_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"flotilla"
	"flotilla/internal/testutil/poll"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

// watchClient is one watch stream on the default keyspace, and a KV client at the same node.
type watchClient struct {
	*testing.T
	ctx          context.Context
	cancelStream context.CancelFunc
	kv           pb.KVClient
	stream       pb.Watch_WatchClient
}

func newWatchClient(t *testing.T, c *etcdtest.Cluster, node flotilla.NodeID) *watchClient {
	t.Helper()
	conn := c.Dial(node, etcd.DefaultKeyspace, grpc.WithStaticStreamWindowSize(64<<10))
	w := &watchClient{T: t, kv: pb.NewKVClient(conn)}
	w.ctx, w.cancelStream = context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(w.cancelStream)
	w.retry(func() (err error) {
		_, err = w.kv.Range(w.ctx, &pb.RangeRequest{Key: []byte("k")})
		if err == nil {
			w.stream, err = pb.NewWatchClient(conn).Watch(w.ctx)
		}
		return err
	})
	return w
}

func (w *watchClient) check(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

func (w *watchClient) retry(try func() error) {
	w.Helper()
	must(w, poll.Every(5*time.Millisecond).Retry(w.ctx, func(context.Context) error { return try() }))
}

// put may write more than once. It returns the last revision.
func (w *watchClient) put(key, value string) (revision int64) {
	w.Helper()
	w.retry(func() error {
		r, err := w.kv.Put(w.ctx, &pb.PutRequest{Key: []byte(key), Value: []byte(value)})
		revision = r.GetHeader().GetRevision()
		return err
	})
	return revision
}

func (w *watchClient) deleteAll() {
	w.Helper()
	_, err := w.kv.DeleteRange(w.ctx, &pb.DeleteRangeRequest{Key: []byte{0}, RangeEnd: []byte{0}})
	w.check(err)
}

func (w *watchClient) compact(revision int64) {
	w.Helper()
	w.retry(func() error {
		_, err := w.kv.Compact(w.ctx, &pb.CompactionRequest{Revision: revision})
		if status.Code(err) != codes.OutOfRange {
			return err
		}
		return nil
	})
}

func (w *watchClient) create(r *pb.WatchCreateRequest) *pb.WatchResponse {
	w.Helper()
	w.check(w.stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: r}}))
	created := w.next()
	if !created.Created {
		w.Fatalf("got %v, want created", created)
	}
	return created
}

func (w *watchClient) cancel(id int64) {
	w.check(w.stream.Send(&pb.WatchRequest{
		RequestUnion: &pb.WatchRequest_CancelRequest{CancelRequest: &pb.WatchCancelRequest{WatchId: id}},
	}))
}

func (w *watchClient) requestProgress() {
	w.check(w.stream.Send(&pb.WatchRequest{
		RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}},
	}))
}

func (w *watchClient) next() *pb.WatchResponse {
	w.Helper()
	r, err := w.stream.Recv()
	w.check(err)
	return r
}

func (w *watchClient) expect(revision int64, want *pb.WatchResponse) {
	w.Helper()
	got := w.next()
	want.Header = got.Header
	if got.Header.Revision != revision || !proto.Equal(got, want) {
		w.Fatalf("got %v, want %v at revision %d", got, want, revision)
	}
}

// expectRun reads one event of each revision after had, with the previous record. It returns
// through.
func (w *watchClient) expectRun(seen, through int64) int64 {
	w.Helper()
	for seen < through {
		r := w.next()
		if len(r.Events) == 0 {
			w.Fatalf("after revision %d came %v", seen, r)
		}
		for _, e := range r.Events {
			if e.Kv.ModRevision != seen+1 || e.PrevKv.GetModRevision() != seen {
				w.Fatalf("after revision %d came %d with previous %d",
					seen, e.Kv.ModRevision, e.PrevKv.GetModRevision())
			}
			seen++
		}
	}
	return seen
}

func (w *watchClient) awaitWatches(n *etcdtest.Node, want int) {
	w.Helper()
	g, _ := n.Host.View().Keyspace(etcd.DefaultKeyspace)
	w.retry(func() error {
		if got := n.Keyspaces.Watches(g); got != want {
			return fmt.Errorf("the node has %d watches, want %d", got, want)
		}
		return nil
	})
}

func TestWatchResponses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWatchClient(t, etcdtest.Simulate(t, etcdtest.Options{}), 1)
		key := []byte("k")
		w.put("k", "a")
		w.create(&pb.WatchCreateRequest{
			Key:     key,
			WatchId: 7,
			PrevKv:  true,
			Filters: []pb.WatchCreateRequest_FilterType{pb.WatchCreateRequest_NOPUT},
		})
		w.put("k", "b")
		w.deleteAll()
		b := &mvccpb.KeyValue{Key: key, Value: []byte("b"), CreateRevision: 2, ModRevision: 3, Version: 2}
		w.expect(4, &pb.WatchResponse{
			WatchId: 7,
			Events: []*mvccpb.Event{{
				Type:   mvccpb.Event_DELETE,
				Kv:     &mvccpb.KeyValue{Key: key, ModRevision: 4},
				PrevKv: b,
			}},
		})
		w.check(w.stream.Send(&pb.WatchRequest{}))
		w.requestProgress()
		w.expect(4, &pb.WatchResponse{WatchId: -1})
		w.cancel(7)
		w.expect(4, &pb.WatchResponse{WatchId: 7, Canceled: true})

		w.compact(3)
		w.create(&pb.WatchCreateRequest{Key: key, StartRevision: 2})
		w.expect(0, &pb.WatchResponse{Canceled: true, CompactRevision: 3})
		w.create(&pb.WatchCreateRequest{
			Key:           key,
			StartRevision: 3,
			PrevKv:        true,
			Filters:       []pb.WatchCreateRequest_FilterType{pb.WatchCreateRequest_NODELETE},
		})
		w.expect(4, &pb.WatchResponse{WatchId: 1, Events: []*mvccpb.Event{{Kv: b}}})

		w.check(w.stream.CloseSend())
		w.expect(w.put("k", ""), &pb.WatchResponse{
			WatchId: 1,
			Events:  []*mvccpb.Event{{Kv: &mvccpb.KeyValue{Key: key, CreateRevision: 5, ModRevision: 5, Version: 1}}},
		})
	})
}

func TestWatchSplitsARevisionOnlyIntoFragments(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWatchClient(t, etcdtest.Simulate(t, etcdtest.Options{}), 1)
		value := strings.Repeat("v", 800<<10)
		for i := range 5 {
			w.put(fmt.Sprint(i), value)
		}

		w.create(&pb.WatchCreateRequest{RangeEnd: []byte{0}, PrevKv: true})
		w.create(&pb.WatchCreateRequest{RangeEnd: []byte{0}, PrevKv: true, Fragment: true})
		w.deleteAll()
		for _, want := range []string{"0 false 01234", "1 true 0", "1 true 1", "1 true 2", "1 true 3", "1 false 4"} {
			r := w.next()
			got := fmt.Append(nil, r.WatchId, r.Fragment, " ")
			for _, e := range r.Events {
				if string(e.PrevKv.GetValue()) == value {
					got = append(got, e.Kv.Key...)
				}
			}
			if string(got) != want {
				t.Fatalf("got %q, want %q", got, want)
			}
		}
	})
}

func TestWatchLimitAndPeriodicProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Server: func(cfg *etcd.Config) {
			cfg.Limits.KeyspaceWatches, cfg.ProgressInterval = 1, 10*time.Millisecond
		}})
		first, second := newWatchClient(t, c, 1), newWatchClient(t, c, 1)
		first.create(&pb.WatchCreateRequest{})
		second.awaitWatches(c.Node(1), 1)
		r := second.create(&pb.WatchCreateRequest{})
		if !r.Canceled || r.WatchId != -1 || !strings.Contains(r.CancelReason, "too many watches") {
			t.Fatalf("beyond the limit: %v", r)
		}
		first.cancelStream()
		second.awaitWatches(c.Node(1), 0)
		revision := second.put("k", "")
		second.create(&pb.WatchCreateRequest{WatchId: 3, ProgressNotify: true})
		second.expect(revision, &pb.WatchResponse{WatchId: 3})
	})
}

func TestSlowWatchCatchesUpOrIsTold(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{})
		slow, slower := newWatchClient(t, c, 1), newWatchClient(t, c, 1)
		seen, last := slow.put("k", ""), int64(0)
		slow.create(&pb.WatchCreateRequest{Key: []byte("k"), PrevKv: true})
		slower.create(&pb.WatchCreateRequest{Key: []byte("k"), PrevKv: true})
		for range 20 {
			last = slow.put("k", strings.Repeat("v", 300<<10))
		}

		slow.requestProgress()
		slow.expect(slow.expectRun(seen, last), &pb.WatchResponse{WatchId: -1})
		slow.compact(last)
		for range 100 { // a watch survives until the history is removed
			c.Node(1).Keyspaces.Store().Tick()
		}

		for r := slower.next(); !r.Canceled || r.CompactRevision != last; r = slower.next() {
			seen += int64(len(r.Events))
			if r.Header.Revision != seen || seen == last {
				t.Fatalf("%d revisions of %d came up to revision %d", seen, last, r.Header.Revision)
			}
		}
	})
}

func TestUnreadWatchStreamsAreEnded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Server: func(cfg *etcd.Config) {
			// enough for one
			cfg.Limits.KeyspaceBytes, cfg.ElectionTimeout = 4<<20, 20*time.Millisecond
		}})
		var w *watchClient
		for range 2 {
			w = newWatchClient(t, c, 1)
			w.create(&pb.WatchCreateRequest{Key: []byte("k")})
		}
		for range 3 {
			w.put("k", strings.Repeat("v", 300<<10))
		}
		w.awaitWatches(c.Node(1), 1)
	})
}
