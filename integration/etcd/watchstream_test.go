package etcd

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"flotilla/integration/etcd/rig"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
)

func createWatch(q *pb.WatchCreateRequest) *pb.WatchRequest {
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: q}}
}

func cancelWatch(id int64) *pb.WatchRequest {
	return &pb.WatchRequest{
		RequestUnion: &pb.WatchRequest_CancelRequest{CancelRequest: &pb.WatchCancelRequest{WatchId: id}},
	}
}

var progressRequest = &pb.WatchRequest{
	RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}},
}

// watchStream collects the events of a stream by watch. How a server spreads them over messages is
// left out.
type watchStream struct {
	stream   pb.Watch_WatchClient
	close    context.CancelFunc
	received chan *pb.WatchResponse
	err      error // valid once received is closed
	events   map[int64]*pb.WatchResponse
	// firstBatch counts the events in the first message of each watch that has had one. It is zero
	// once they were taken.
	firstBatch map[int64]int
}

func openWatchStream(ctx context.Context, conn *grpc.ClientConn) (w *watchStream, err error) {
	w = &watchStream{
		received:   make(chan *pb.WatchResponse, 1<<16),
		events:     map[int64]*pb.WatchResponse{},
		firstBatch: map[int64]int{},
	}
	ctx, w.close = context.WithCancel(ctx)
	w.stream, err = pb.NewWatchClient(conn).Watch(ctx)
	if err != nil {
		return nil, err
	}

	go func() {
		defer close(w.received)
		for {
			var r *pb.WatchResponse
			r, w.err = w.stream.Recv()
			if w.err != nil {
				return
			}
			w.received <- r
		}
	}()
	return w, nil
}

// await collects events until a message is wanted. It asks for progress at every tick.
func (w *watchStream) await(
	ctx context.Context,
	tick <-chan time.Time,
	wanted func(*pb.WatchResponse) bool,
) (*pb.WatchResponse, error) {
	for {
		select {
		case r, ok := <-w.received:
			switch {
			case !ok:
				return nil, w.err
			case wanted(r):
				if r.Created {
					delete(w.firstBatch, r.WatchId) // ids are used again
				}
				return r, nil
			case r.Created || r.Canceled:
				return nil, fmt.Errorf("unexpected %v", r)
			case len(r.Events) > 0:
				if _, seen := w.firstBatch[r.WatchId]; !seen {
					w.firstBatch[r.WatchId] = len(r.Events)
				}
				w.events[r.WatchId] = &pb.WatchResponse{Events: append(w.events[r.WatchId].GetEvents(), r.Events...)}
			}
		case <-tick:
			if err := w.stream.Send(progressRequest); err != nil {
				return nil, err
			}
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// control sends q, unless it is nil, and returns the next message that creates or cancels a watch.
func (w *watchStream) control(ctx context.Context, q *pb.WatchRequest) (*pb.WatchResponse, error) {
	if q != nil {
		if err := w.stream.Send(q); err != nil {
			return nil, err
		}
	}
	return w.await(ctx, nil, func(r *pb.WatchResponse) bool { return r.Created || r.Canceled })
}

// progress waits until the server says that it has sent everything up to revision. Etcd ignores the
// request while a watch lags.
func (w *watchStream) progress(ctx context.Context, revision int64) (*pb.WatchResponse, error) {
	return w.await(ctx, time.Tick(5*time.Millisecond), func(r *pb.WatchResponse) bool {
		return r.WatchId == clientv3.InvalidWatchID && r.Header.GetRevision() >= revision
	})
}

// take returns and forgets the events of a watch. The first firstBatch of them came in the first
// message that the watch ever had.
func (w *watchStream) take(id int64) (all *pb.WatchResponse, firstBatch int) {
	all = &pb.WatchResponse{Events: w.events[id].GetEvents()}
	firstBatch = w.firstBatch[id]
	delete(w.events, id)
	if firstBatch > 0 {
		w.firstBatch[id] = 0
	}
	return all, firstBatch
}

// rewatchFirstBatch works around a race in etcd. It starts a watch before it records the option
// prev_kv, so the first batch may go out without any previous pair. If batch looks like that, the
// watch q is opened again, and batch is overwritten with what etcd sends then. No compaction may
// have come in between.
func rewatchFirstBatch(
	ctx context.Context,
	conn *grpc.ClientConn,
	q *pb.WatchCreateRequest,
	batch []*mvccpb.Event,
) error {
	hasPrev := func(e *mvccpb.Event) bool { return e.PrevKv != nil }
	needsPrev := func(e *mvccpb.Event) bool { return e.Kv.CreateRevision != e.Kv.ModRevision }
	if !q.PrevKv || slices.ContainsFunc(batch, hasPrev) || !slices.ContainsFunc(batch, needsPrev) {
		return nil
	}

	w, err := openWatchStream(ctx, conn)
	if err != nil {
		return err
	}
	defer w.close()

	again := proto.CloneOf(q)
	again.StartRevision = batch[0].Kv.ModRevision
	created, err := w.control(ctx, createWatch(again))
	if err != nil {
		return err
	}
	if _, err := w.progress(ctx, created.Header.Revision); err != nil {
		return err
	}

	all, _ := w.take(created.WatchId)
	if len(all.Events) < len(batch) {
		return fmt.Errorf("etcd sent %d events at first, and %d when asked again", len(batch), len(all.Events))
	}
	copy(batch, all.Events)
	return nil
}

// TestRewatchFirstBatch stands in for etcd's race, which is too rare to wait for, with a watch that
// did not ask for previous pairs.
func TestRewatchFirstBatch(t *testing.T) {
	t.Parallel()
	c, ctx := startOne(t, rig.Etcd), testContext(t)
	client, conn := connect(t, rig.Default, c.Endpoints()...), dial(t, c.Members[0])
	put(t, client, "key", "old")
	put(t, client, "key", "new")
	w, err := openWatchStream(ctx, conn)
	must(t, err)
	q := &pb.WatchCreateRequest{Key: []byte("key"), StartRevision: 2}
	must(t, errorOf(w.control(ctx, createWatch(q))))
	must(t, errorOf(w.progress(ctx, 3)))
	all, firstBatch := w.take(0)
	q.PrevKv = true
	must(t, rewatchFirstBatch(ctx, conn, q, all.Events[:firstBatch]))
	if len(all.Events) != 2 || string(all.Events[1].PrevKv.GetValue()) != "old" {
		t.Errorf("the events are now %v", all.Events)
	}

	put(t, client, "key", "newer")
	must(t, errorOf(w.progress(ctx, 4)))
	if _, firstBatch := w.take(0); firstBatch != 0 {
		t.Error("a later batch counts as the first")
	}
}
