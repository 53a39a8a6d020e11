package quictransport

import (
	"context"
	"errors"
	"runtime"
	"sync"
	"time"

	"flotilla/internal/util/pipeline"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport/framing"
	"flotilla/raft/wire"
)

// forwardLaneSet carries requests to a peer, and this node's replies to the peer's requests. A
// reply is matched to its request by an id that the requester chooses. This file has the requesting
// side and the writers; serve.go has the answering side.
//
// A request takes these steps:
//  1. queueRequest records it in calls, and adds it as an item to the box of a lane, which packs
//     items into frames. Replies and cancellations are items too.
//  2. The lane's writer takes all frames from box, stamps each with this node's epoch, and
//     writes them to the stream.
//  3. If the stamp is outdated, the peer refuses the frame (its epoch fence), and resend queues the
//     frame again.
//  4. complete hands the peer's reply to the caller, which waits in awaitReply.
//
// All requests share two streams each way, because opening a stream can block and a half-closed
// stream leaks flow control credit.
type forwardLaneSet struct {
	// coalescer counts the callers of Forward that have just received a reply. They are likely to
	// send their next request soon, so the writer waits briefly (Gather) in order to put those
	// requests into one frame.
	coalescer syncutil.Coalescer
	// freeCalls holds call structs for reuse, once their result was read. The struct of an
	// abandoned call is not reused, because its result may still arrive.
	freeCalls sync.Pool

	mu    sync.Mutex // guards everything below
	lanes [forwardLanes]forwardLane
	// calls are this side's requests in flight, by id. The map is nil once the connection has
	// ended. callBytes is the sum of their sizes.
	calls     map[uint64]*call
	lastID    uint64
	callBytes int
	// unawaited counts those of the calls whose callers have left (unawaited.go), and
	// unawaitedBytes is the sum of their sizes.
	unawaited, unawaitedBytes int
	// serving are the peer's requests in flight, and servingBytes the sum of their sizes.
	serving      map[uint64]*inboundRequest
	servingBytes int
}

// forwardLane is one lane of a forwardLaneSet, whose mutex guards it.
type forwardLane struct {
	queuedLane
	items int // the number of items in box
	// lastFrame is the last frame that was written. sent keeps the latest frames by their numbers,
	// for resend.
	lastFrame framePosition
	sent      framing.Ring
	// expiry belongs to the transport's ticker, and needs no mutex.
	expiry sentExpiry
}

func (set *forwardLaneSet) init() {
	set.freeCalls.New = func() any { return &call{done: make(chan result, 1)} }
	for i := range set.lanes {
		set.lanes[i].wake = make(chan struct{}, 1)
	}
	set.calls = map[uint64]*call{}
	set.serving = map[uint64]*inboundRequest{}
}

// call is one request in flight.
type call struct {
	bytes int
	lane  *forwardLane // a cancellation takes the same lane, so as not to overtake its request
	done  chan result  // buffered, for the only result
	// leftAt is when the caller has left with an early answer, or never. The set's mutex guards it.
	leftAt clock
}

// result is the outcome of a call: the reply of the peer, or an error.
type result struct {
	reply []byte
	err   *wire.Error
}

// queueRequest queues one request and returns its id and the call that will receive the reply.
// member is nil unless the request is a command in a pipeline.
func (c *conn) queueRequest(ctx context.Context, body []byte, member *pipeline.Member) (uint64, *call, error) {
	// The peer is told the remaining time in milliseconds. 0 means no deadline, so a real one is at
	// least 1.
	timeoutMillis := uint64(0)
	if deadline, ok := ctx.Deadline(); ok {
		timeoutMillis = uint64(max(1, time.Until(deadline).Milliseconds()))
	}

	set, limits := &c.forward, &c.t.limits
	set.mu.Lock()
	defer set.mu.Unlock()
	item := framing.Item{Kind: framing.ItemRequest, Number: timeoutMillis, Body: body}
	awaited, awaitedBytes := len(set.calls)-set.unawaited, set.callBytes-set.unawaitedBytes
	switch {
	case set.calls == nil: // the connection has ended
		return 0, nil, c.unreachable()
	case awaited >= limits.Forwards, exceedsLimit(awaitedBytes, len(body), limits.ForwardBytes):
		// Too many requests, or too many bytes of them, await a reply.
		c.t.counters.lanes[framing.LaneForward].dropped.Add(1)
		return 0, nil, c.peerError(wire.CodeOverloaded, "%d requests of %d bytes are under way", awaited, awaitedBytes)
	case exceedsLimit(set.backlog(), item.Size(), limits.LaneBytes):
		// Too many bytes wait for the writer.
		c.t.counters.lanes[framing.LaneForward].dropped.Add(1)
		return 0, nil, c.overloaded("forward lane")
	}

	set.lastID++
	pending := set.freeCalls.Get().(*call)
	pending.bytes = len(body)
	set.calls[set.lastID] = pending
	set.callBytes += pending.bytes
	c.t.counters.forwardsOut.Add(1)
	item.ID = set.lastID
	pending.lane = c.forwardLaneFor(len(body), member)
	pending.lane.add(item)
	return item.ID, pending, nil
}

// backlog returns the size of the frames that are queued or being written, in both lanes. The
// caller holds set.mu.
func (set *forwardLaneSet) backlog() int {
	return set.lanes[smallLane].backlog + set.lanes[bulkLane].backlog
}

// forwardLaneFor chooses the lane for a body of that size. The caller holds the set's mutex.
func (c *conn) forwardLaneFor(size int, member *pipeline.Member) *forwardLane {
	small := &c.forward.lanes[smallLane]
	isLarge := size > maxAlwaysSmall && small.backlog+size > smallForwardBacklog
	if member.TravelsAsBulk(isLarge) {
		return &c.forward.lanes[bulkLane]
	}
	return small
}

// add queues one item, and wakes the writer. The caller holds the set's mutex.
func (l *forwardLane) add(it framing.Item) {
	before := l.box.Len()
	l.box.AddItem(&it)
	l.items++
	l.backlog += l.box.Len() - before
	syncutil.Notify(l.wake)
}

// queued returns the number of items that wait for the writer of the small lane.
func (set *forwardLaneSet) queued() int {
	set.mu.Lock()
	defer set.mu.Unlock()
	return set.lanes[smallLane].items
}

// expectsMore reports whether the writer should yield, because more items are likely to follow.
// That is so if more requests are in flight than items are queued.
//
// Requests of many groups come in bursts, each from a goroutine of its own, and so do their
// replies. Go runs the writer as soon as the first item has woken it. Unless the writer lets the
// other goroutines run first, each item would get a frame and a datagram of its own. A lone request
// and its reply never wait.
func (set *forwardLaneSet) expectsMore() bool {
	set.mu.Lock()
	defer set.mu.Unlock()
	items := set.lanes[smallLane].items
	return items > 0 && len(set.calls)-set.unawaited+len(set.serving) > items
}

// removeCall removes a pending call and reports whether it existed; the set's mutex is held.
func (c *conn) removeCall(id uint64) (*call, bool) {
	set := &c.forward
	pending, ok := set.calls[id]
	if ok {
		delete(set.calls, id)
		set.callBytes -= pending.bytes
		c.t.counters.forwardsOut.Add(-1)
	}
	if ok && pending.leftAt != never {
		set.unawaited--
		set.unawaitedBytes -= pending.bytes
	}
	return pending, ok
}

// complete hands a result to the caller of request id, or to Config.Unread if the caller has
// stopped waiting.
func (c *conn) complete(id uint64, r result) {
	c.forward.mu.Lock()
	pending, ok := c.removeCall(id)
	c.forward.mu.Unlock()
	switch {
	case !ok:
		c.releaseUnread(r.reply)
	case pending.leftAt != never:
		pending.leftAt = never
		c.forward.freeCalls.Put(pending)
		c.releaseUnread(r.reply)
	default:
		// Tell the writer that this caller may soon send another request.
		c.forward.coalescer.Expect(1)
		pending.done <- r
	}
}

// abandon forgets a call whose caller has stopped waiting. It also asks the peer to cancel the
// request, if the lane has space for that item.
func (c *conn) abandon(id uint64) {
	set := &c.forward
	set.mu.Lock()
	defer set.mu.Unlock()
	if pending, ok := c.removeCall(id); ok && set.backlog() < c.t.limits.LaneBytes {
		pending.lane.add(framing.Item{Kind: framing.ItemCancel, ID: id})
	}
}

// awaitReply waits for the reply to a call. until is a second context that limits the wait. If
// either context ends first, awaitReply abandons the call. After a signal on answered it leaves the
// call, if it may.
func (c *conn) awaitReply(
	ctx, until context.Context,
	answered <-chan struct{},
	id uint64,
	pending *call,
) ([]byte, error) {
	select {
	case <-answered:
		if !c.leave(id) {
			return c.awaitReply(ctx, until, nil, id, pending)
		}
		c.forward.coalescer.Expect(1)
		return nil, wire.ErrAnswered
	case r := <-pending.done:
		c.forward.freeCalls.Put(pending)
		if r.err != nil {
			return nil, r.err
		}
		return r.reply, nil
	case <-ctx.Done():
	case <-until.Done():
		// Report the cause of the context that has ended.
		ctx = until
	}
	c.abandon(id)
	e := c.peerError(wire.CodeUnknownOutcome, "no reply in time")
	e.Cause = context.Cause(ctx)
	return nil, e
}

// endForwards fails all pending calls after the connection has ended, and refuses new ones.
func (c *conn) endForwards() {
	set := &c.forward
	set.mu.Lock()
	calls := set.calls
	set.calls = nil
	set.callBytes, set.unawaited, set.unawaitedBytes = 0, 0, 0
	set.mu.Unlock()
	c.t.counters.forwardsOut.Add(-int64(len(calls)))
	for _, pending := range calls {
		pending.done <- result{err: c.peerError(wire.CodeUnknownOutcome, "connection ended before the reply")}
	}
}

// writeForwards is the writer goroutine of the forward lane with that index.
func (c *conn) writeForwards(index int) {
	set := &c.forward
	lane := &set.lanes[index]
	var out framing.Outbox // owned by this goroutine, swapped with the lane's
	for c.await(lane.wake) {
		if index == smallLane {
			set.gatherItems()
		}

		set.mu.Lock()
		// Take the queued frames, and leave an empty outbox for the senders to fill meanwhile.
		out, lane.box = lane.box, out
		lane.items = 0
		set.mu.Unlock()
		for i := range out.Frames() {
			// frame is ready to be sent, with this node's current epoch. elements is its content
			// alone, which consists of count items, and from which resend can make a new frame.
			frame := out.Sealed(i, c.t.cfg.Fence.Stamp())
			count, elements := out.Elements(i)
			set.mu.Lock()
			lane.lastFrame.seq++
			lane.lastFrame.end += uint64(len(frame))
			// Keep the frame before writing it, because the peer's refusal may arrive before the
			// write returns.
			lane.sent.Keep(lane.lastFrame.seq, count, elements)
			set.mu.Unlock()
			if !c.write(&lane.queuedLane, frame) {
				return
			}
			c.t.counters.lanes[framing.LaneForward].sent(len(frame))
			set.mu.Lock()
			lane.backlog -= len(frame)
			set.mu.Unlock()
		}
		out.Reset()
		c.spaceForwardFrames()
	}
}

// gatherItems gives further small items a moment to arrive, so that they share a frame.
func (set *forwardLaneSet) gatherItems() {
	set.coalescer.Gather(set.queued)
	if set.expectsMore() {
		runtime.Gosched()
	}
}

// spaceForwardFrames waits after a write on a long path, see forwardFramesPerRoundTrip.
func (c *conn) spaceForwardFrames() {
	stats := c.qc.ConnectionStats()
	if c.isPathLong(stats) {
		// A refusal takes the present round trip, with its queues. The caller checks c.ctx.
		_ = syncutil.Sleep(c.ctx, stats.SmoothedRTT/forwardFramesPerRoundTrip)
	}
}

// resend queues frame seq again, after the peer's epoch fence has refused it. The frame gets a new
// stamp when it is written.
func (c *conn) resend(l *forwardLane, seq uint64) {
	set := &c.forward
	set.mu.Lock()
	defer set.mu.Unlock()
	count, elements, ok := l.sent.Take(seq)
	if !ok {
		return
	}
	before := l.box.Len()
	l.box.AddFrame(count, elements)
	l.backlog += l.box.Len() - before
	c.t.counters.resent.Add(1)
	syncutil.Notify(l.wake)
}

// Forward sends one request to the node to, and returns its reply. Errors are *wire.Error:
//   - With CodeUnreachable, CodeOverloaded, CodeTooLarge, CodeTimeout or CodeStopped, this node has
//     sent nothing.
//   - With CodeUnknownOutcome, the request may have reached the peer.
//   - An error of the peer's handler is returned as it is.
func (t *Transport) Forward(ctx context.Context, to wire.NodeID, request []byte) ([]byte, error) {
	return t.ForwardUntil(ctx, context.Background(), nil, to, request)
}

// ForwardUntil is like Forward, but also stops waiting when the context until ends.
//
// A signal on answered, which may be nil, says that the caller has learned the result in another
// way. ForwardUntil then returns wire.ErrAnswered, and the request goes on at the peer. If too many
// requests go on in that way already, it keeps waiting for the reply.
func (t *Transport) ForwardUntil(
	ctx, until context.Context,
	answered <-chan struct{},
	to wire.NodeID,
	request []byte,
) ([]byte, error) {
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

	member := pipeline.From(ctx)
	id, pending, err := c.queueRequest(ctx, request, member)
	if err != nil {
		return nil, err
	}
	// If the request is a command in a pipeline, the next one may now be queued behind it.
	member.PassTurn()
	return c.awaitReply(ctx, until, answered, id, pending)
}

// errorOf converts a handler's error for the wire. An error without a code becomes
// CodeUnknownOutcome.
func errorOf(err error) *wire.Error {
	if e, ok := errors.AsType[*wire.Error](err); ok {
		return e
	}
	return &wire.Error{Code: wire.CodeUnknownOutcome, Detail: err.Error()}
}
