package quictransport

import (
	"bytes"
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"flotilla/epoch"
	"flotilla/quictransport/framing"
	"flotilla/raft/wire"
)

// handleForwards handles the items of one frame of a forward lane.
//
// A forward lane is a stream of a connection that carries requests between two nodes, and their
// replies. An item from the peer is one of its requests, the cancellation of such a request, or its
// answer to a request of this node. This file has the side that answers requests:
//
//  1. serve counts a request against the limits, and lists it in forwardLaneSet.serving.
//  2. start passes it to the transport's Handler.
//  3. finish takes it off the list, and respond queues the reply.
//
// The epoch serves to refuse nodes whose view of the cluster is outdated. The stamp of a frame has
// two epochs: the highest that the sender has heard of (observed), and the highest that it has
// applied. The caller has checked that the observed one is not outdated.
func (l *laneReader) handleForwards(stamp epoch.Stamp) error {
	r := &l.reader
	// The reader keeps its first decoding error, which Done returns below.
	for range r.ArrayLen(wire.MaxBatchMessages) {
		item := framing.ReadItem(r)
		if r.Err() != nil {
			break
		}
		if err := l.c.handleItem(item, stamp, l.index); err != nil {
			return err
		}
	}
	if err := r.Done(); err != nil {
		return fmt.Errorf("forwards: %w: %w", err, framing.ErrBadFrame)
	}
	return nil
}

// handleItem handles one item. An answer goes to the local caller that waits for it (c.complete).
// The body of an item must be copied if it is kept, because the frame's buffer is reused.
func (c *conn) handleItem(item framing.Item, stamp epoch.Stamp, lane uint8) error {
	switch item.Kind {
	case framing.ItemRequest:
		// The sender of a request must have applied the current epoch, not just observed it.
		if err := c.t.cfg.Fence.AdmitAuthority(stamp); err != nil {
			c.t.counters.authorityRefused.Add(1)
			c.respond(item.ID, nil, &wire.Error{Code: wire.CodeStaleEpoch, Detail: err.Error()})
			return nil
		}
		return c.serve(item, lane)
	case framing.ItemReply:
		c.complete(item.ID, result{reply: bytes.Clone(item.Body)})
	case framing.ItemError:
		c.complete(item.ID, result{err: item.Err})
	case framing.ItemCancel:
		c.forward.mu.Lock()
		req := c.forward.serving[item.ID]
		c.forward.mu.Unlock()
		// The reader of the other lane may not have finished starting its request.
		if req != nil && req.lane == lane {
			req.cancelRequest(context.Canceled)
		}
	}
	return nil
}

// ForwardStarter is a Handler that can serve some requests asynchronously, so that the transport
// need not start a goroutine for each.
type ForwardStarter interface {
	Handler
	// StartForward begins to serve a request, and must not block. request is valid only during the
	// call. StartForward calls done once, now or later, with the result that HandleForward
	// would return.
	//
	// It returns a function that cancels the request and may be called repeatedly. When that
	// function returns, done must have run. StartForward may also return nil to decline the
	// request. It must then have done nothing, and the request goes to HandleForward.
	StartForward(from wire.NodeID, request []byte, done func(reply []byte, err error)) (cancelRequest func(cause error))
}

// maxAsyncForwardTime is the longest time for which a ForwardStarter may hold a request. Without
// this bound, the requests to a group that makes no progress could use up Limits.Forwards, the
// number of requests that a peer may have in flight.
const maxAsyncForwardTime = 30 * time.Second

// inboundRequest is a request of the peer that is in flight.
type inboundRequest struct {
	c             *conn
	id            uint64
	bytes         int
	lane          uint8             // the index of the lane on which it came
	cancelRequest func(cause error) // set by start, before it sets expires
	// expires is when expireInbound cancels a request that a ForwardStarter holds, as the time
	// since the transport was created. It is 0 for other requests, which end with their contexts.
	expires atomic.Int64
}

// serve starts the handler of one request, or answers that there are too many.
func (c *conn) serve(item framing.Item, lane uint8) error {
	set, limits := &c.forward, &c.t.limits
	req := &inboundRequest{c: c, id: item.ID, bytes: len(item.Body), lane: lane}
	set.mu.Lock()
	_, duplicate := set.serving[item.ID]
	// The bound is twice the limit, because the peer does not count the requests whose callers have
	// left (unawaited.go).
	full := len(set.serving) >= 2*limits.Forwards ||
		exceedsLimit(set.servingBytes, req.bytes, 2*limits.ForwardBytes)
	if !duplicate && !full {
		set.serving[item.ID] = req
		set.servingBytes += req.bytes
	}

	set.mu.Unlock()
	switch {
	case duplicate:
		return fmt.Errorf("request %d while request %d is under way: %w", item.ID, item.ID, framing.ErrBadFrame)
	case full:
		c.respond(item.ID, nil, &wire.Error{
			Code:   wire.CodeOverloaded,
			Detail: fmt.Sprintf("node %d serves too many requests", c.t.cfg.Self),
		})
	default:
		c.t.counters.forwardsIn.Add(1)
		// The Number of a request is its timeout in milliseconds.
		req.start(item.Body, time.Duration(item.Number)*time.Millisecond)
	}
	return nil
}

// start hands the request to the handler: to StartForward if possible, and otherwise to
// HandleForward in a new goroutine. A timeout of 0 means none.
func (req *inboundRequest) start(request []byte, timeout time.Duration) {
	c := req.c
	if h, ok := c.t.handler.(ForwardStarter); ok {
		req.cancelRequest = h.StartForward(c.peer, request, req.finish)
		if req.cancelRequest != nil {
			// Read the exact time. The transport's cached clock lags, which would end the
			// request early.
			now := time.Since(c.t.created)
			// The request expires after its timeout, and after maxAsyncForwardTime at the latest.
			lifetime := maxAsyncForwardTime
			if timeout != 0 {
				lifetime = min(timeout, maxAsyncForwardTime)
			}
			req.expires.Store(int64(now + lifetime))
			return
		}
	}

	ctx, cancel := c.requestContext(timeout)
	req.cancelRequest = func(error) { cancel() }
	body := bytes.Clone(request)
	c.wg.Go(func() {
		defer cancel()
		req.finish(c.t.handler.HandleForward(ctx, c.peer, body))
	})
}

// finish frees the request's share of the limits and answers it.
func (req *inboundRequest) finish(reply []byte, err error) {
	set := &req.c.forward
	set.mu.Lock()
	delete(set.serving, req.id)
	set.servingBytes -= req.bytes
	set.mu.Unlock()
	req.c.t.counters.forwardsIn.Add(-1)
	req.c.respond(req.id, reply, err)
}

// expireInbound cancels the requests that a ForwardStarter holds and that have expired by now,
// which is the time since the transport was created. Other requests end with their contexts.
func (c *conn) expireInbound(now clock, cause error) {
	var expired []*inboundRequest
	c.forward.mu.Lock()
	for _, req := range c.forward.serving {
		if at := clock(req.expires.Load()); at != 0 && at <= now {
			expired = append(expired, req)
		}
	}
	c.forward.mu.Unlock()
	for _, req := range expired {
		req.cancelRequest(cause)
	}
}

// respond queues the reply to the peer's request id, or err if that is not nil. If the reply is too
// large for a frame or for the queue, it sends the error CodeUnknownOutcome instead, because the
// request may have been applied.
func (c *conn) respond(id uint64, reply []byte, err error) {
	item := framing.Item{Kind: framing.ItemReply, ID: id, Body: reply}
	if err == nil && len(reply) > framing.MaxBody {
		err = &wire.Error{
			Code:   wire.CodeUnknownOutcome,
			Detail: fmt.Sprintf("the request was executed, but the reply of %d bytes is too large to send", len(reply)),
		}
	}

	set := &c.forward
	set.mu.Lock()
	if set.backlog() > 2*c.t.limits.LaneBytes {
		// Error replies are queued even beyond the lane's limit, because a caller waits for each. A
		// peer that keeps asking and never reads would make the queue grow without end, so it is
		// disconnected at twice the limit.
		set.mu.Unlock()
		c.fail(ReasonOverload, "replies are not read")
		return
	}
	defer set.mu.Unlock()
	// A reply that would take the queue over the lane's limit is replaced by a short error, unless
	// the queue is empty.
	if err == nil && exceedsLimit(set.backlog(), item.Size(), c.t.limits.LaneBytes) {
		c.t.counters.lanes[framing.LaneForward].dropped.Add(1)
		err = &wire.Error{Code: wire.CodeUnknownOutcome, Detail: "the call was executed, " +
			"but there is no room for the reply"}
	}
	if err != nil {
		item = framing.Item{Kind: framing.ItemError, ID: id, Err: errorOf(err)}
	}
	c.forwardLaneFor(len(item.Body), nil).add(item)
}

// requestContext returns the context of a served request: it ends with the connection, and after
// timeout if that is not 0.
func (c *conn) requestContext(timeout time.Duration) (context.Context, context.CancelFunc) {
	if timeout == 0 {
		return context.WithCancel(c.ctx)
	}
	return context.WithTimeout(c.ctx, timeout)
}
