package simtcp

import (
	"bytes"
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"time"
)

const (
	// Under a rate limit, bytes arrive packetBytes at a time, and a write waits while more than
	// sendBuffer bytes have yet to leave.
	packetBytes = 1460
	sendBuffer  = 64 << 10
)

// stream is one direction of a connection.
type stream struct {
	delay time.Duration

	mu sync.Mutex
	// changed wakes the reader and the writer when a field below changes, or when a time that they
	// wait for has come.
	changed                     sync.Cond
	segments                    []segment
	readDeadline, writeDeadline time.Time
	readerClosed, writerClosed  bool
	// rate is in bytes a second, or 0 for no limit. sentAt is when the last byte will have left.
	rate   int
	sentAt time.Time
	// stalled says that nothing arrives any more, not even the end of the stream.
	stalled bool
}

// segment is the unread part of one write, or of one packet.
type segment struct {
	data    []byte
	arrives time.Time
}

func newStream(delay time.Duration, rate int) *stream {
	s := &stream{delay: delay, rate: rate}
	s.changed.L = &s.mu
	return s
}

func (s *stream) change(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
	s.changed.Broadcast()
}

// awaitArrival returns after a change, the next arrival or the read deadline. The caller holds mu.
func (s *stream) awaitArrival() {
	var next time.Time
	if len(s.segments) > 0 {
		next = s.segments[0].arrives
	}
	s.wait(next, s.readDeadline)
}

// wait returns after a change, or at the earlier of the times that are set. The caller holds mu.
func (s *stream) wait(until, deadline time.Time) {
	if until.IsZero() || (!deadline.IsZero() && deadline.Before(until)) {
		until = deadline
	}
	if !until.IsZero() {
		wake := func() { s.change(func() {}) }
		timer := time.AfterFunc(time.Until(until), wake)
		defer timer.Stop()
	}
	s.changed.Wait()
}

// roomAt returns when the send buffer takes another write, or the zero time if it does now.
func (s *stream) roomAt() time.Time {
	if s.rate == 0 {
		return time.Time{}
	}
	at := s.sentAt.Add(-s.timeToSend(sendBuffer))
	if !at.After(time.Now()) {
		return time.Time{}
	}
	return at
}

func (s *stream) timeToSend(size int) time.Duration {
	return time.Duration(size) * time.Second / time.Duration(s.rate)
}

// send puts data on its way. The caller holds mu.
func (s *stream) send(data []byte) {
	defer s.changed.Broadcast()
	if s.rate == 0 {
		s.segments = append(s.segments, segment{data, time.Now().Add(s.delay)})
		return
	}
	if s.sentAt.Before(time.Now()) {
		s.sentAt = time.Now()
	}
	for packet := range slices.Chunk(data, packetBytes) {
		s.sentAt = s.sentAt.Add(s.timeToSend(len(packet)))
		s.segments = append(s.segments, segment{packet, s.sentAt.Add(s.delay)})
	}
}

// reached reports whether t is set and has come.
func reached(t time.Time) bool { return !t.IsZero() && time.Until(t) <= 0 }

// conn is one end of a connection.
type conn struct {
	in, out       *stream
	local, remote net.Addr
}

func (c *conn) Read(p []byte) (int, error) {
	s := c.in
	s.mu.Lock()
	defer s.mu.Unlock()
	for ; ; s.awaitArrival() {
		switch {
		case s.readerClosed:
			return 0, net.ErrClosed
		case reached(s.readDeadline):
			return 0, os.ErrDeadlineExceeded
		case len(s.segments) == 0 && s.writerClosed && !s.stalled:
			return 0, io.EOF
		case len(s.segments) > 0 && reached(s.segments[0].arrives):
			first := &s.segments[0]
			n := copy(p, first.data)
			first.data = first.data[n:]
			if len(first.data) == 0 {
				s.segments = s.segments[1:]
			}
			return n, nil
		}
	}
}

// Write succeeds even if the peer has closed, as the first write to a real socket does. Only Read
// reports that the peer has closed.
func (c *conn) Write(p []byte) (int, error) {
	s := c.out
	s.mu.Lock()
	defer s.mu.Unlock()
	for {
		switch roomAt := s.roomAt(); {
		case s.writerClosed:
			return 0, net.ErrClosed
		case reached(s.writeDeadline):
			return 0, os.ErrDeadlineExceeded
		case len(p) == 0, s.readerClosed, s.stalled:
			return len(p), nil
		case roomAt.IsZero():
			s.send(bytes.Clone(p))
			return len(p), nil
		default:
			s.wait(roomAt, s.writeDeadline)
		}
	}
}

// Close lets the peer read what was written before.
func (c *conn) Close() error {
	c.in.change(func() { c.in.readerClosed, c.in.segments = true, nil })
	c.out.change(func() { c.out.writerClosed = true })
	return nil
}

func (c *conn) LocalAddr() net.Addr  { return c.local }
func (c *conn) RemoteAddr() net.Addr { return c.remote }

func (c *conn) SetDeadline(t time.Time) error {
	_ = c.SetReadDeadline(t) // it never fails
	return c.SetWriteDeadline(t)
}

func (c *conn) SetReadDeadline(t time.Time) error {
	c.in.change(func() { c.in.readDeadline = t })
	return nil
}

func (c *conn) SetWriteDeadline(t time.Time) error {
	c.out.change(func() { c.out.writeDeadline = t })
	return nil
}
