package source

import (
	"context"
	"strings"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/util/budget"
)

// Watch is the stream of all changes at one member of the source. One goroutine calls Next, and any
// may call Close.
//
// The events take memory at this node, so they are charged to the keyspace's memory account,
// through reservation. A response cannot be charged before it is read, because gRPC tells its size
// only when it is in memory. So each call of Next takes these steps:
//
//  1. It releases the memory of the events that the previous call has returned.
//  2. It waits until the account has some room. Meanwhile nothing is read, and gRPC's flow control
//     holds back the source.
//  3. It reads a response, and charges it even if that overfills the account.
//  4. If the response is only a fragment of a larger one, it repeats step 3.
type Watch struct {
	stream      *stream
	reservation *budget.Reservation
	err         error
	// detach undoes the tie by which a retired connection ends the watch.
	detach func() bool

	// delivered is set by each response or fragment with events, and cleared by Advanced. partial
	// is the flowState.partial from which Advanced measures growth.
	delivered atomic.Bool
	partial   int64
}

// Watch starts to watch all keys, beginning with the events of revision from. The watch lasts until
// ctx ends, and does not resume after an error. doValue tries one member after the other, and a
// session is the attempt at one member.
func (c *Client) Watch(ctx context.Context, from int64) (*Watch, error) {
	return doValue(ctx, c, func(s *session, ctx context.Context) (*Watch, error) {
		// Make a linearizable read first. It fails at a member that is cut off from its cluster,
		// whereas such a member would accept the watch and then stay silent. The read also renews
		// an expired login token.
		if _, err := s.revision(ctx); err != nil {
			return nil, err
		}
		// firstKey is "\x00", and in etcd's API the range from it to itself means all keys. Ask
		// only a flotilla source to split large responses into fragments, because etcd needs
		// quadratic time for that.
		st, err := s.openWatch(ctx, &pb.WatchCreateRequest{
			Key:           []byte(firstKey),
			RangeEnd:      []byte(firstKey),
			StartRevision: from,
			Fragment:      s.conn.isFlotilla,
		})
		if err != nil {
			return nil, err
		}
		return &Watch{
			stream:      st,
			reservation: c.cluster.cfg.Account.Reservation(),
			// The caller trusts the member for as long as the watch lasts. The next connection may
			// reach a server with another history, so the watch must not outlast this one.
			detach: context.AfterFunc(s.conn.retired, st.expire),
		}, nil
	})
}

// OnBytes has heard called whenever bytes keep arriving on the watch's connection, even if they
// complete no response. It lasts until Close. heard must not block, or call this package.
func (w *Watch) OnBytes(heard func()) { w.stream.session.conn.flow.setOnMove(heard) }

// Advanced reports whether events have arrived since its last call, or more of a large response.
// The answers to small requests on the same connection do not count. One goroutine may call it,
// which need not be that of Next.
func (w *Watch) Advanced() bool {
	partial := w.stream.session.conn.flow.read().partial
	grown := partial-w.partial >= minProgress
	if grown || partial < w.partial {
		w.partial = partial
	}
	return w.delivered.Swap(false) || grown
}

// openWatch opens a stream, requests the watch, and waits until the member has confirmed it.
func (s *session) openWatch(ctx context.Context, create *pb.WatchCreateRequest) (*stream, error) {
	request := &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}
	st, err := s.open(
		ctx,
		pb.Watch_Watch_FullMethodName,
		grpc.StreamDesc{ClientStreams: true, ServerStreams: true},
		request,
	)
	if err != nil {
		return nil, err
	}
	if err := st.expectWatching(); err != nil {
		st.close()
		return nil, err
	}
	return st, nil
}

// expectWatching reads one response, which must be one without events. It fails if that response
// cancels the watch.
func (st *stream) expectWatching() error {
	var r pb.WatchResponse
	if err := st.expect(&r, st.session.timeout); err != nil {
		return err
	}
	return st.cancellation(&r)
}

// cancellation returns an error with the reason if r cancels its watch, and otherwise nil.
func (st *stream) cancellation(r *pb.WatchResponse) error {
	if r.CompactRevision > 0 {
		e := st.session.member.errorf(Compacted, "its history begins at revision %d", r.CompactRevision)
		e.Compacted = r.CompactRevision
		return e
	}
	if !r.Canceled {
		return nil
	}
	// The reason may be a printed gRPC status, "rpc error: code = ... desc = TEXT". Take its text,
	// so that it is classified like any other error.
	_, reason, isStatus := strings.Cut(r.CancelReason, " desc = ")
	if !isStatus {
		reason = "it has cancelled the watch: " + r.CancelReason
	}
	return st.session.wrapError(st.ctx, status.Error(codes.Unknown, reason))
}

// Next waits for the events of one or more whole revisions. Their memory stays charged to the
// account until the next call, or Close.
func (w *Watch) Next() ([]*mvccpb.Event, error) {
	if w.err != nil {
		return nil, w.err
	}
	events, err := w.gather()
	if err != nil {
		w.err = w.stream.fail(err)
		w.reservation.Close()
	}
	return events, w.err
}

// gather reads responses until it has the events of whole revisions. It joins fragments, and skips
// responses without events.
func (w *Watch) gather() (events []*mvccpb.Event, _ error) {
	w.reservation.Shrink(0)
	// Shrink(0) has released the memory of the previous events. Now wait until the account has
	// nextResponseBytes free. The memory is taken only in order to wait for it, and is given
	// back below.
	if err := w.reservation.TakeOrOverdraw(w.stream.ctx, nextResponseBytes); err != nil {
		return nil, w.stream.session.member.errorf(Failed, "%w", err)
	}

	for {
		// Hold no memory while waiting for the first event, so that an idle watch is charged
		// nothing.
		if len(events) == 0 {
			w.reservation.Shrink(0)
		}
		r, err := w.receive()
		if err != nil {
			return nil, err
		}
		if len(r.Events) > 0 {
			w.delivered.Store(true)
		}
		events = append(events, r.Events...)
		if len(events) > 0 && !r.Fragment {
			return events, nil
		}
	}
}

// receive reads and decodes one response, and charges its memory to the account.
func (w *Watch) receive() (*pb.WatchResponse, error) {
	s := w.stream.session
	var encoded []byte
	if err := w.stream.grpc.RecvMsg(&encoded); err != nil {
		return nil, s.wrapError(w.stream.ctx, err)
	}

	// Estimate the memory of the response before decoding it. Its bytes are held twice, encoded and
	// decoded (messageCopies), and each decoded event adds a fixed amount.
	size := messageCopies * int64(len(encoded))
	for f := (mvccwire.Fields{Rest: encoded}); f.Next(); {
		if f.Number == etcdfield.WatchResponseEvents {
			size += eventBytes
		}
	}
	if needed, limit := w.reservation.Size()+size, w.reservation.Account().MaxReservation(); needed > limit {
		return nil, s.member.errorf(TooLarge, "its events need %d bytes, and a keyspace may use %d", needed, limit)
	}

	// Count charges the memory without waiting, even if that overfills the account.
	w.reservation.Count(size)
	var r pb.WatchResponse
	if err := proto.Unmarshal(encoded, &r); err != nil {
		return nil, s.member.errorf(Failed, "decode its events: %w", err)
	}
	if err := s.checkCluster(r.Header.GetClusterId()); err != nil {
		return nil, err
	}

	for _, e := range r.Events {
		if e.Kv == nil {
			return nil, s.member.errorf(Failed, "it has sent an event without a key")
		}
	}
	return &r, w.stream.cancellation(&r)
}

// Close ends the watch and frees its memory. It may be called again.
func (w *Watch) Close() {
	w.detach()
	w.OnBytes(nil)
	w.stream.close()
	w.reservation.Close()
}
