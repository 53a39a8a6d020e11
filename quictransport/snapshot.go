package quictransport

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"github.com/quic-go/quic-go"

	"flotilla/quictransport/framing"
	"flotilla/raft/wire"
)

// snapshotUrgency is the QUIC priority of snapshot streams. 7 is the lowest, so all other traffic
// goes first.
const snapshotUrgency = 7

// Stream is the two-way byte stream of one snapshot transfer. It carries plain bytes: the code that
// uses it must divide them into messages, and check the peer's epoch. One goroutine may read while
// another writes. SetDeadline and Reset may be called at any time.
//
// A connection has lanes, one for each kind of traffic. On the lane for snapshots, each transfer
// has its own QUIC stream. The sender opens it with OpenSnapshot, and writes a preface that names
// the sender and the lane. The receiver checks the preface, and passes the stream to its handler,
// Config.Snapshot. Both sides register their streams with the Transport, which limits the incoming
// ones and resets all of them when it closes.
//
// Read and Write return these errors:
//   - io.EOF if the peer has closed the stream.
//   - os.ErrDeadlineExceeded after the deadline.
//   - *ResetError if either side has aborted the stream.
//   - *CloseError if the connection has ended.
type Stream struct {
	c        *conn
	qs       *quic.Stream
	incoming bool
	// cancel ends the context that was passed to the handler Config.Snapshot. It is nil for an
	// outgoing stream.
	cancel context.CancelCauseFunc
	ended  atomic.Bool
}

// ResetError says that one side aborted a stream before its end.
type ResetError struct {
	// Reason is why the stream was aborted. It is ReasonNone if that side was simply done with it.
	Reason Reason
	// Remote is true if the peer aborted the stream.
	Remote bool
}

// Error says which side has aborted the stream, and why.
func (e *ResetError) Error() string {
	if e.Remote {
		return "snapshot stream reset by the peer: " + e.Reason.String()
	}
	return "snapshot stream reset here: " + e.Reason.String()
}

// OpenSnapshot opens a snapshot stream to a peer. It does not wait for an answer: a peer that
// refuses resets the stream. ctx bounds only the opening. The caller must call Close or Reset.
//
// An error is a *wire.Error. Its code is CodeUnreachable if there is no connection, CodeOverloaded
// if no stream becomes free before ctx ends, and CodeStopped if the Transport is closed.
func (t *Transport) OpenSnapshot(ctx context.Context, to wire.NodeID) (*Stream, error) {
	c, err := t.route(to)
	if err != nil {
		return nil, err
	}

	qs, err := c.qc.OpenStreamSync(ctx)
	if err != nil {
		if ctx.Err() != nil {
			e := c.peerError(wire.CodeOverloaded, "timed out waiting for a snapshot stream")
			e.Cause = context.Cause(ctx)
			return nil, e
		}
		return nil, c.unreachable()
	}

	s := &Stream{c: c, qs: qs}
	switch r := t.registerStream(s); r {
	case ReasonNone:
	case ReasonShutdown:
		s.Reset(r)
		return nil, &wire.Error{Code: wire.CodeStopped, Detail: "this node's transport is closed"}
	default:
		return nil, c.unreachable()
	}

	const incremental = true // streams of equal urgency take turns
	qs.SetPriority(snapshotUrgency, incremental)
	// Like every stream, this one begins with a preface that identifies the sender and the lane.
	p := c.preface
	p.Lane = framing.LaneSnapshot
	// This write does not wait, because a new stream has enough flow control credit for a preface.
	if _, err := qs.Write(p.Append(nil)); err != nil {
		s.Reset(ReasonNone)
		return nil, c.unreachable()
	}
	t.counters.lanes[framing.LaneSnapshot].sentFrames.Add(1)
	return s, nil
}

// acceptSnapshots accepts the streams on which the peer sends snapshots, and serves each in a
// goroutine. QUIC's limit on open streams bounds the number of those goroutines.
func (c *conn) acceptSnapshots() {
	for {
		qs, err := c.qc.AcceptStream(c.ctx)
		if err != nil {
			return
		}
		c.wg.Go(func() { c.serveSnapshot(qs) })
	}
}

// serveSnapshot serves one incoming stream. A malformed or contradictory preface closes the
// connection. An incomplete preface only resets the stream.
func (c *conn) serveSnapshot(qs *quic.Stream) {
	s := &Stream{c: c, qs: qs, incoming: true}
	if err := c.checkPreface(qs); err != nil || c.ctx.Err() != nil {
		// If err means that the peer is not admitted or has broken the protocol, close the whole
		// connection. Otherwise give up only this stream.
		if !c.closeIfFatal(err) {
			s.Reset(ReasonBadFrame)
		}
		return
	}

	var ctx context.Context
	ctx, s.cancel = context.WithCancelCause(c.ctx)
	defer s.cancel(nil)
	if r := c.t.registerStream(s); r != ReasonNone {
		c.t.counters.lanes[framing.LaneSnapshot].dropped.Add(1)
		s.Reset(r)
		return
	}
	defer c.t.unregisterStream(s)
	defer s.Close()
	c.t.counters.lanes[framing.LaneSnapshot].receivedFrames.Add(1)
	c.t.cfg.Snapshot(ctx, c.peer, s)
}

// checkPreface reads and checks the stream's preface, and waits until the connection is set up.
func (c *conn) checkPreface(qs *quic.Stream) error {
	p, err := readPreface(qs)
	if err != nil {
		return err
	}
	if err := c.checkPeer(&p); err != nil {
		return err
	}
	if p.Lane != framing.LaneSnapshot {
		return fmt.Errorf("lane %d on a stream for snapshots: %w", p.Lane, framing.ErrBadFrame)
	}
	// This stream may have arrived before those of the other lanes, with which the peer sets up the
	// connection. Wait until the setup is complete.
	if err := c.waitForGate(c.ready); err != nil {
		return err
	}
	// The preface must agree with the one with which the peer began the connection.
	return c.peerPreface.Confirms(&p)
}

// registerStream registers a stream and returns ReasonNone, or returns the reason to refuse it.
func (t *Transport) registerStream(s *Stream) Reason {
	t.mu.Lock()
	defer t.mu.Unlock()
	// Count the incoming streams, in total and from this stream's peer.
	all, ofPeer := 0, 0
	for other := range t.streams {
		if other.incoming {
			all++
			if other.c.peer == s.c.peer {
				ofPeer++
			}
		}
	}

	switch {
	case t.closing: // Close may already have reset the registered streams, and would miss s
		return ReasonShutdown
	case s.c.ctx.Err() != nil: // the connection has ended, so endStreams may miss s
		return ReasonOther
	case s.incoming && t.cfg.Snapshot == nil:
		return ReasonRefused
	case s.incoming && (all >= maxSnapshots || ofPeer >= maxSnapshotsOfPeer):
		return ReasonOverload
	}
	t.streams[s] = struct{}{}
	return ReasonNone
}

// unregisterStream unregisters a stream: an outgoing one when it ends, an incoming one when its
// handler returns.
func (t *Transport) unregisterStream(s *Stream) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.streams, s)
}

// endStreams unregisters the outgoing streams of an ended connection, without waiting for their
// owners to notice.
func (c *conn) endStreams() {
	c.t.mu.Lock()
	defer c.t.mu.Unlock()
	maps.DeleteFunc(c.t.streams, func(s *Stream, _ struct{}) bool {
		return s.c == c && !s.incoming
	})
}

// allStreams returns the open snapshot streams.
func (t *Transport) allStreams() []*Stream {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Keys(t.streams))
}

// Read reads what the peer writes.
func (s *Stream) Read(p []byte) (int, error) {
	n, err := s.qs.Read(p)
	s.c.t.counters.lanes[framing.LaneSnapshot].receivedBytes.Add(uint64(n))
	return n, streamError(err)
}

// Write writes p; it waits while the peer does not read.
func (s *Stream) Write(p []byte) (int, error) {
	n, err := s.qs.Write(p)
	s.c.t.counters.lanes[framing.LaneSnapshot].sentBytes.Add(uint64(n))
	return n, streamError(err)
}

// SetDeadline sets the deadline of pending and future reads and writes. The zero time clears it.
func (s *Stream) SetDeadline(t time.Time) error { return s.qs.SetDeadline(t) }

// Close ends both directions. QUIC limits the open streams of a connection, and a half-open stream
// would keep counting against that limit. Written data is still delivered; unread data is
// discarded. Call it from the writing goroutine. It may be repeated, also after Reset, and always
// returns nil.
func (s *Stream) Close() error {
	if s.end(nil) {
		_ = s.qs.Close()
		s.qs.CancelRead(quic.StreamErrorCode(ReasonNone))
	}
	return nil
}

// Reset aborts both directions and sends r to the peer. ReasonNone means that this side is
// simply done.
func (s *Stream) Reset(r Reason) {
	if s.end(&ResetError{Reason: r}) {
		s.qs.CancelWrite(quic.StreamErrorCode(r))
		s.qs.CancelRead(quic.StreamErrorCode(r))
	}
}

// end marks the stream as ended and returns true on the first call only. A non-nil cause also
// cancels the handler's context.
func (s *Stream) end(cause error) bool {
	if s.ended.Swap(true) {
		return false
	}
	if s.cancel != nil && cause != nil {
		s.cancel(cause)
	}
	if !s.incoming {
		s.c.t.unregisterStream(s)
	}
	return true
}

// streamError translates an error of a QUIC stream into one of the errors that Stream lists.
func streamError(err error) error {
	var reset *quic.StreamError
	switch {
	case err == nil, err == io.EOF:
		return err
	case errors.As(err, &reset):
		return &ResetError{Reason: reasonOf(uint64(reset.ErrorCode), ReasonNone), Remote: reset.Remote}
	case errors.Is(err, net.ErrClosed):
		return closeErrorOf(err)
	}
	return err
}
