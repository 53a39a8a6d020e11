package quictransport

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"flotilla/epoch"
	"flotilla/quictransport/framing"
	"flotilla/raft/wire"
)

// handleForwards handles the items of an admitted frame.
func (l *laneReader) handleForwards(stamp epoch.Stamp) error {
	r := &l.reader
	for range r.ArrayLen(wire.MaxBatchMessages) {
		it := framing.ReadItem(r)
		if r.Err() != nil {
			break
		}
		if err := l.c.handleItem(it, stamp); err != nil {
			return err
		}
	}
	if err := r.Done(); err != nil {
		return fmt.Errorf("forwards: %w: %w", err, framing.ErrBadFrame)
	}
	return nil
}

// handleItem handles one item. It copies bodies, because the frame's buffer is reused.
func (c *conn) handleItem(it framing.Item, stamp epoch.Stamp) error {
	switch it.Kind {
	case framing.ItemRequest:
		// The sender of a request must have applied the current epoch, not just observed it.
		if err := c.t.cfg.Fence.AdmitAuthority(stamp); err != nil {
			c.t.counters.authorityRefused.Add(1)
			c.respond(it.ID, nil, &wire.Error{Code: wire.CodeStaleEpoch, Detail: err.Error()})
			return nil
		}
		return c.serve(it)
	case framing.ItemReply:
		c.complete(it.ID, result{reply: bytes.Clone(it.Body)})
	case framing.ItemError:
		c.complete(it.ID, result{err: it.Err})
	case framing.ItemCancel:
		c.forward.mu.Lock()
		s := c.forward.serving[it.ID]
		c.forward.mu.Unlock()
		if s != nil {
			s.cancelRequest(context.Canceled)
		}
	}
	return nil
}

// ForwardStarter is a Handler that can serve some requests without a goroutine for each.
type ForwardStarter interface {
	Handler
	// StartForward begins a request, which is valid during the call, and must not block. It calls
	// done once, now or later, with what HandleForward would return. After leave, which cancels the
	// request and may be called repeatedly, done must have run. If it returns nil, it has done
	// nothing, and the request goes to HandleForward.
	StartForward(from wire.NodeID, request []byte, done func(reply []byte, err error)) (cancelRequest func(cause error))
}

// maxStarted bounds the lifetime of a request in a ForwardStarter, so that a group without progress
// cannot use up Limits.Forwards.
const maxStarted = 30 * time.Second

// inboundRequest is a request of the peer that is in flight.
type inboundRequest struct {
	c             *conn
	id            uint64
	bytes         int
	cancelRequest func(cause error) // set by the lane's reader, before expires
	expires       atomic.Int64      // on the transport's clock; 0 if a context ends the request
}

// serve starts the handler of one request, or answers that there are too many.
func (c *conn) serve(it framing.Item) error {
	l, lim := &c.forward, &c.t.limits
	s := &inboundRequest{c: c, id: it.ID, bytes: len(it.Body)}
	l.mu.Lock()
	_, twice := l.serving[it.ID]
	full := len(l.serving) >= lim.Forwards || l.servingBytes > 0 && l.servingBytes+s.bytes > lim.ForwardBytes
	if !twice && !full {
		l.serving[it.ID] = s
		l.servingBytes += s.bytes
	}

	l.mu.Unlock()
	switch {
	case twice:
		return fmt.Errorf("request %d while request %d is under way: %w", it.ID, it.ID, framing.ErrBadFrame)
	case full:
		c.respond(it.ID, nil, &wire.Error{
			Code:   wire.CodeOverloaded,
			Detail: fmt.Sprintf("node %d serves too many requests", c.t.cfg.Self),
		})
	default:
		c.t.counters.forwardsIn.Add(1)
		s.start(it.Body, time.Duration(it.Number)*time.Millisecond)
	}
	return nil
}

// start hands the request to the handler. A timeout of 0 is none.
func (s *inboundRequest) start(request []byte, timeout time.Duration) {
	c := s.c
	if h, ok := c.t.handler.(ForwardStarter); ok {
		s.cancelRequest = h.StartForward(c.peer, request, s.finish)
		if s.cancelRequest != nil {
			// the coarse clock lags, which would end the request early
			now := time.Since(c.t.created)
			s.expires.Store(int64(now + min(cmp.Or(timeout, maxStarted), maxStarted)))
			return
		}
	}

	ctx, cancel := c.requestContext(timeout)
	s.cancelRequest = func(error) { cancel() }
	body := bytes.Clone(request)
	c.wg.Go(func() {
		defer cancel()
		s.finish(c.t.handler.HandleForward(ctx, c.peer, body))
	})
}

// finish frees the request's share of the limits and answers it.
func (s *inboundRequest) finish(reply []byte, err error) {
	l := &s.c.forward
	l.mu.Lock()
	delete(l.serving, s.id)
	l.servingBytes -= s.bytes
	l.mu.Unlock()
	s.c.t.counters.forwardsIn.Add(-1)
	s.c.respond(s.id, reply, err)
}

// expireInbound cancels the requests in a ForwardStarter whose time is over at now.
func (c *conn) expireInbound(now clock, cause error) {
	var expired []*inboundRequest
	c.forward.mu.Lock()
	for _, s := range c.forward.serving {
		if at := clock(s.expires.Load()); at != 0 && at <= now {
			expired = append(expired, s)
		}
	}
	c.forward.mu.Unlock()
	for _, s := range expired {
		s.cancelRequest(cause)
	}
}

// respond queues the reply to the peer's request id. If the reply does not fit, it sends
// CodeUnknownOutcome instead, because the request may have been applied.
func (c *conn) respond(id uint64, reply []byte, err error) {
	it := framing.Item{Kind: framing.ItemReply, ID: id, Body: reply}
	if err == nil && len(reply) > framing.MaxBody {
		err = &wire.Error{
			Code:   wire.CodeUnknownOutcome,
			Detail: fmt.Sprintf("done, but the reply of %d bytes is too large to send", len(reply)),
		}
	}

	l := &c.forward
	l.mu.Lock()
	if l.bytes > 2*c.t.limits.LaneBytes {
		// Errors may exceed the lane's limit, because a caller waits for each. At twice the limit,
		// disconnect a peer that keeps asking and never reads.
		l.mu.Unlock()
		c.fail(ReasonOverload, "replies are not read")
		return
	}
	defer l.mu.Unlock()
	if err == nil && l.bytes > 0 && l.bytes+it.Size() > c.t.limits.LaneBytes {
		c.t.counters.lanes[framing.LaneForward].dropped.Add(1)
		err = &wire.Error{Code: wire.CodeUnknownOutcome, Detail: "done, but there is no room for the reply"}
	}
	if err != nil {
		it = framing.Item{Kind: framing.ItemError, ID: id, Err: errorOf(err)}
	}
	l.add(it)
}

// requestContext returns the context of a served request: it ends with the connection, and after
// timeout if that is not 0.
func (c *conn) requestContext(timeout time.Duration) (context.Context, context.CancelFunc) {
	if timeout == 0 {
		return context.WithCancel(c.ctx)
	}
	return context.WithTimeout(c.ctx, timeout)
}
