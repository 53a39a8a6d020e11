package client

import (
	"errors"
	"sync/atomic"
	"time"

	"github.com/quic-go/quic-go"

	"flotilla/internal/sys/quicsock"
)

// A node answers each request by the end of its timeout, even one that the caller has given up. So
// the replies show what the node has received. If one is overdue and the stream stands still, the
// connection is replaced, although QUIC's small packets may keep it alive.

var errStalled = errors.New("the connection has made no progress, although a reply is due")

// meteredStream counts the bytes that were read from a stream, and those that it has taken.
type meteredStream struct {
	*quic.Stream
	read, taken atomic.Uint64
}

func (s *meteredStream) Read(b []byte) (int, error) {
	n, err := s.Stream.Read(b)
	s.read.Add(uint64(n))
	return n, err
}

func (s *meteredStream) Write(b []byte) (int, error) {
	n, err := s.Stream.Write(b)
	s.taken.Add(uint64(n))
	return n, err
}

// stallWatch is what conn.isStalled remembers. The connection's mutex guards it.
type stallWatch struct {
	// due is when the node owes its next reply, or zero. Each reply clears it.
	due time.Time
	// movedAt is when the stream last moved, and read and taken are its counts at the last check.
	movedAt     time.Time
	read, taken uint64
}

func (w *stallWatch) expect(due time.Time) {
	if w.due.IsZero() || due.Before(w.due) {
		w.due = due
	}
}

// isStalled reports whether a reply has been overdue for stallTimeout, and nothing has moved
// meanwhile. Small requests do not count as movement, because QUIC takes them in any case.
func (c *conn) isStalled(now time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	w := &c.mu.stall
	read, taken := c.stream.read.Load(), c.stream.taken.Load()
	if read != w.read || taken-w.taken >= quicsock.PacketBytes {
		w.movedAt = now
	}
	w.read, w.taken = read, taken

	for _, pending := range c.mu.calls {
		w.expect(pending.due)
	}
	return !w.due.IsZero() && now.Sub(w.due) > stallTimeout && now.Sub(w.movedAt) > stallTimeout
}
