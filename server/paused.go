package server

import (
	"errors"
	"os"
	"slices"
	"sync"
	"time"

	"flotilla/client/protocol"
	"flotilla/internal/util/byteio"
)

// A client that writes a file into a pipe stops reading whenever the other end of that pipe does.
// That is back pressure and no fault: QUIC ends the connection of a client that has died. So a
// connection that was sent a file may pause, within three bounds:
//   - It waits for limits.maxPause at most.
//   - It holds only the few chunks that an export queues. More means that it has asked for other
//     things too, and reads none of them.
//   - A node has limits.pausedConns such connections. A further one displaces the oldest.

// resumeBytes is how much a paused client must read to count as reading again.
const resumeBytes = 16 << 10

var (
	errNotRead = &closeReason{code: protocol.CloseOverload, text: "replies are not read"}

	errPausedTooLong = &closeReason{code: protocol.CloseOverload, text: "the file was not read for too long"}
	errPausedLongest = &closeReason{
		code: protocol.CloseOverload,
		text: "the file was not read, and too many clients of the node have stopped reading",
	}
)

// pausedConns has the connections whose clients have paused, the oldest first.
type pausedConns struct {
	mu    sync.Mutex
	conns []*clientConn
}

// add enters c. If that makes more than limit, it returns the oldest for the caller to close.
func (p *pausedConns) add(c *clientConn, limit int) (displaced *clientConn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.conns = append(p.conns, c)
	if len(p.conns) > limit {
		displaced = p.conns[0]
		p.conns = slices.Delete(p.conns, 0, 1)
	}
	return displaced
}

func (p *pausedConns) remove(c *clientConn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.conns = slices.DeleteFunc(p.conns, func(other *clientConn) bool { return other == c })
}

// replyStream is the stream to which a connection's replies are written. It decides how long to
// wait for a client that does not read. One goroutine uses it.
type replyStream struct {
	c  *clientConn
	to watchedStream
}

// watchedStream counts what its stream takes, and ends a pause when the client reads again.
type watchedStream struct {
	protocol.Stream
	c     *clientConn
	taken int64
	// pausedAt is zero unless the client has paused. takenAtPause is the value of taken then.
	pausedAt     time.Time
	takenAtPause int64
}

func newReplyStream(c *clientConn, stream protocol.Stream) *replyStream {
	return &replyStream{c: c, to: watchedStream{Stream: stream, c: c}}
}

// SetWriteDeadline does nothing, because Write sets its own deadlines.
func (s *replyStream) SetWriteDeadline(time.Time) error { return nil }

// Write writes b. It fails with a *closeReason if the client may not keep it waiting any longer.
func (s *replyStream) Write(b []byte) (int, error) {
	defer s.to.endPause()
	takenBefore := s.to.taken
	for written := 0; ; {
		err := byteio.WritePatiently(&s.to, b[written:], s.c.server.limits.writeTimeout)
		written = int(s.to.taken - takenBefore)
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			return written, err
		}
		if why := s.allowPause(); why != nil {
			return written, why
		}
	}
}

// allowPause is called each time that the client has read nothing for limits.writeTimeout. It
// returns why the connection must end, or nil.
func (s *replyStream) allowPause() *closeReason {
	c, limits := s.c, &s.c.server.limits
	// A chunk is queued while the backlog is just below exportBytes, and the last reply follows it.
	maxBacklog := limits.exportBytes + 2*protocol.MaxPieceBytes
	if !c.getsFiles.Load() || c.out.Backlog() > maxBacklog {
		return errNotRead
	}
	if s.to.pausedAt.IsZero() {
		s.to.pausedAt, s.to.takenAtPause = time.Now(), s.to.taken
		if displaced := c.server.paused.add(c, limits.pausedConns); displaced != nil {
			displaced.close(errPausedLongest)
		}
	}
	if time.Since(s.to.pausedAt) >= limits.maxPause {
		return errPausedTooLong
	}
	return nil
}

func (s *watchedStream) Write(b []byte) (int, error) {
	n, err := s.Stream.Write(b)
	s.taken += int64(n)
	if s.taken-s.takenAtPause >= resumeBytes {
		s.endPause()
	}
	return n, err
}

func (s *watchedStream) endPause() {
	if !s.pausedAt.IsZero() {
		s.pausedAt = time.Time{}
		s.c.server.paused.remove(s.c)
	}
}
