package quictransport

import (
	"context"
	"errors"
	"runtime"
	"sync"
	"time"

	"github.com/quic-go/quic-go"

	"flotilla/internal/util/syncutil"
	"flotilla/quictransport/framing"
	"flotilla/raft/wire"
)

// forwardLane carries requests and replies, matched by an id that the requester chooses. All
// requests share one stream each way, because opening a stream can block and a half-closed stream
// leaks credit.
type forwardLane struct {
	stream  *quic.SendStream
	wake    chan struct{}
	stall   stallWatch
	callers syncutil.Coalescer
	// idle holds calls whose result was read. An abandoned call is not reused, because its result
	// may still come.
	idle sync.Pool

	mu sync.Mutex // guards everything below
	// bytes counts what waits and what is being written.
	bytes int
	box   framing.Outbox
	items int // in box
	// written numbers the frames of this lane; sent keeps the latest for a refusal by the fence.
	written uint64
	sent    framing.Ring
	// calls are this side's requests in flight; nil once the connection has ended.
	calls     map[uint64]*call
	lastID    uint64
	callBytes int
	// serving are the peer's requests in flight.
	serving      map[uint64]*inboundRequest
	servingBytes int
}

func (l *forwardLane) init() {
	l.idle.New = func() any { return &call{done: make(chan result, 1)} }
	l.wake = make(chan struct{}, 1)
	l.calls = map[uint64]*call{}
	l.serving = map[uint64]*inboundRequest{}
}

// call is one request in flight.
type call struct {
	bytes int
	done  chan result // holds one
}

type result struct {
	reply []byte
	err   *wire.Error
}

// request queues one request and returns its id and the call that will receive the reply.
func (c *conn) request(ctx context.Context, body []byte) (uint64, *call, error) {
	timeout := uint64(0)
	if deadline, ok := ctx.Deadline(); ok {
		timeout = uint64(max(1, time.Until(deadline).Milliseconds()))
	}

	l, lim := &c.forward, &c.t.limits
	l.mu.Lock()
	defer l.mu.Unlock()
	it := framing.Item{Kind: framing.ItemRequest, Number: timeout, Body: body}
	switch {
	case l.calls == nil:
		return 0, nil, c.unreachable()
	case len(l.calls) >= lim.Forwards, l.callBytes > 0 && l.callBytes+len(body) > lim.ForwardBytes:
		c.t.counters.lanes[framing.LaneForward].dropped.Add(1)
		return 0, nil, c.peerError(wire.CodeOverloaded, "%d requests of %d bytes are under way",
			len(l.calls), l.callBytes)
	case l.bytes > 0 && l.bytes+it.Size() > lim.LaneBytes:
		c.t.counters.lanes[framing.LaneForward].dropped.Add(1)
		return 0, nil, c.overloaded("forward lane")
	}

	l.lastID++
	k := l.idle.Get().(*call)
	k.bytes = len(body)
	l.calls[l.lastID] = k
	l.callBytes += k.bytes
	c.t.counters.forwardsOut.Add(1)
	it.ID = l.lastID
	l.add(it)
	return it.ID, k, nil
}

// add appends one item; mu is held.
func (l *forwardLane) add(it framing.Item) {
	before := l.box.Len()
	l.box.AddItem(&it)
	l.items++
	l.bytes += l.box.Len() - before
	syncutil.Notify(l.wake)
}

// queued returns the number of items that wait for the writer.
func (l *forwardLane) queued() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.items
}

// expectsMore reports whether more requests are in flight than items wait for the writer. Requests
// of many groups come in bursts, each from a goroutine of its own, and so do their replies. Go runs
// the writer as soon as the first has woken it, so each would get a frame and a datagram, unless
// the writer lets the others run first. A lone request and its reply never wait.
func (l *forwardLane) expectsMore() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.items > 0 && len(l.calls)+len(l.serving) > l.items
}

// removeCall removes a pending call and reports whether it existed; the lane's mutex is held.
func (c *conn) removeCall(id uint64) (*call, bool) {
	l := &c.forward
	k, ok := l.calls[id]
	if ok {
		delete(l.calls, id)
		l.callBytes -= k.bytes
		c.t.counters.forwardsOut.Add(-1)
	}
	return k, ok
}

// complete hands a reply to the caller; one that nobody waits for any more is dropped.
func (c *conn) complete(id uint64, r result) {
	c.forward.mu.Lock()
	k, ok := c.removeCall(id)
	c.forward.mu.Unlock()
	if ok {
		c.forward.callers.Expect(1)
		k.done <- r
	}
}

// abandon cancels a call and tells the peer, if the lane has space for that.
func (c *conn) abandon(id uint64) {
	l := &c.forward
	l.mu.Lock()
	defer l.mu.Unlock()
	if _, ok := c.removeCall(id); ok && l.bytes < c.t.limits.LaneBytes {
		l.add(framing.Item{Kind: framing.ItemCancel, ID: id})
	}
}

// reply waits for the reply to a call.
func (c *conn) reply(ctx, until context.Context, id uint64, k *call) ([]byte, error) {
	select {
	case r := <-k.done:
		c.forward.idle.Put(k)
		if r.err != nil {
			return nil, r.err
		}
		return r.reply, nil
	case <-ctx.Done():
	case <-until.Done():
		ctx = until
	}
	c.abandon(id)
	e := c.peerError(wire.CodeUnknownOutcome, "no reply in time")
	e.Cause = context.Cause(ctx)
	return nil, e
}

// endForwards fails all pending calls after the connection has ended, and refuses new ones.
func (c *conn) endForwards() {
	l := &c.forward
	l.mu.Lock()
	calls := l.calls
	l.calls = nil
	l.callBytes = 0
	l.mu.Unlock()
	c.t.counters.forwardsOut.Add(-int64(len(calls)))
	for _, k := range calls {
		k.done <- result{err: c.peerError(wire.CodeUnknownOutcome, "connection ended before the reply")}
	}
}

// writeForwards is the writer goroutine of the forward lane.
func (c *conn) writeForwards() {
	l := &c.forward
	var out framing.Outbox // owned by this goroutine, swapped with the lane's
	for c.await(l.wake) {
		l.callers.Gather(l.queued)
		if l.expectsMore() {
			runtime.Gosched()
		}

		l.mu.Lock()
		out, l.box, l.items = l.box, out, 0
		l.mu.Unlock()
		for i := range out.Frames() {
			frame := out.Sealed(i, c.t.cfg.Fence.Stamp())
			count, elements := out.Elements(i)
			l.mu.Lock()
			l.written++
			// Before the write: the refusal may be back before Write returns.
			l.sent.Keep(l.written, count, elements)
			l.mu.Unlock()
			if !c.write(l.stream, &l.stall, frame) {
				return
			}
			c.t.counters.lanes[framing.LaneForward].sent(len(frame))
			l.mu.Lock()
			l.bytes -= len(frame)
			l.mu.Unlock()
		}
		out.Reset()
	}
}

// resend queues a refused frame once more; its new stamp is put on when it is written.
func (c *conn) resend(seq uint64) {
	l := &c.forward
	l.mu.Lock()
	defer l.mu.Unlock()
	count, elements, ok := l.sent.Take(seq)
	if !ok {
		return
	}
	before := l.box.Len()
	l.box.AddFrame(count, elements)
	l.bytes += l.box.Len() - before
	c.t.counters.resent.Add(1)
	syncutil.Notify(l.wake)
}

// Forward carries one request to node to and returns its reply. Errors are *wire.Error:
// CodeUnreachable, CodeOverloaded, CodeTooLarge, CodeTimeout and CodeStopped before anything was
// sent, CodeUnknownOutcome once the request may have left, and whatever the peer's handler
// answered.
func (t *Transport) Forward(ctx context.Context, to wire.NodeID, request []byte) ([]byte, error) {
	return t.ForwardUntil(ctx, context.Background(), to, request)
}

// ForwardUntil is Forward, and also stops waiting when until ends.
func (t *Transport) ForwardUntil(ctx, until context.Context, to wire.NodeID, request []byte) ([]byte, error) {
	if err := ctx.Err(); err != nil {
		return nil, &wire.Error{
			Code:   wire.CodeTimeout,
			Detail: "before the request was sent",
			Cause:  context.Cause(ctx),
		}
	}

	c, err := t.route(to)
	if err != nil {
		return nil, err
	}
	if len(request) > framing.MaxBody {
		return nil, c.tooLarge("request", len(request), framing.MaxBody)
	}

	id, k, err := c.request(ctx, request)
	if err != nil {
		return nil, err
	}
	return c.reply(ctx, until, id, k)
}

// errorOf converts a handler's error for the wire. An error without a code becomes
// CodeUnknownOutcome.
func errorOf(err error) *wire.Error {
	if e, ok := errors.AsType[*wire.Error](err); ok {
		return e
	}
	return &wire.Error{Code: wire.CodeUnknownOutcome, Detail: err.Error()}
}
