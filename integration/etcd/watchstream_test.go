package etcd

import (
	"context"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

func createWatch(q *pb.WatchCreateRequest) *pb.WatchRequest {
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: q}}
}

func cancelWatch(id int64) *pb.WatchRequest {
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CancelRequest{CancelRequest: &pb.WatchCancelRequest{WatchId: id}}}
}

var askProgress = &pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}}

// watchStream collects the events of a stream by watch. How a server spreads them over messages is left out.
type watchStream struct {
	stream   pb.Watch_WatchClient
	close    context.CancelFunc
	received chan *pb.WatchResponse
	err      error // valid once received is closed
	events   map[int64]*pb.WatchResponse
}

func openWatchStream(ctx context.Context, conn *grpc.ClientConn) (w *watchStream, err error) {
	w = &watchStream{received: make(chan *pb.WatchResponse, 1<<16), events: map[int64]*pb.WatchResponse{}}
	ctx, w.close = context.WithCancel(ctx)
	if w.stream, err = pb.NewWatchClient(conn).Watch(ctx); err != nil {
		return nil, err
	}
	go func() {
		defer close(w.received)
		for {
			var r *pb.WatchResponse
			if r, w.err = w.stream.Recv(); w.err != nil {
				return
			}
			w.received <- r
		}
	}()
	return w, nil
}

// await collects events until a message is wanted. It asks for progress at every tick.
func (w *watchStream) await(ctx context.Context, tick <-chan time.Time, wanted func(*pb.WatchResponse) bool) (*pb.WatchResponse, error) {
	for {
		select {
		case r, ok := <-w.received:
			switch {
			case !ok:
				return nil, w.err
			case wanted(r):
				return r, nil
			case r.Created || r.Canceled:
				return nil, fmt.Errorf("unexpected %v", r)
			case len(r.Events) > 0:
				w.events[r.WatchId] = &pb.WatchResponse{Events: append(w.events[r.WatchId].GetEvents(), r.Events...)}
			}
		case <-tick:
			if err := w.stream.Send(askProgress); err != nil {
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

// progress waits until the server says that it has sent everything up to revision. Etcd ignores the question while a watch lags.
func (w *watchStream) progress(ctx context.Context, revision int64) (*pb.WatchResponse, error) {
	return w.await(ctx, time.Tick(5*time.Millisecond), func(r *pb.WatchResponse) bool {
		return r.WatchId == clientv3.InvalidWatchID && r.Header.GetRevision() >= revision
	})
}

// take returns and forgets the events of a watch.
func (w *watchStream) take(id int64) *pb.WatchResponse {
	defer delete(w.events, id)
	return &pb.WatchResponse{Events: w.events[id].GetEvents()}
}
