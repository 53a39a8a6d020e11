package simtcp

import (
	"bytes"
	"io"
	"net"
	"os"
	"sync"
	"time"
)

// stream is one direction of a connection.
type stream struct {
	delay time.Duration

	mu sync.Mutex
	// changed wakes the reader when a field below changes, or when a time that it waits for
	// has come.
	changed                     sync.Cond
	segments                    []segment
	readDeadline, writeDeadline time.Time
	readerClosed, writerClosed  bool
}

// segment is the unread part of one write.
type segment struct {
	data    []byte
	arrives time.Time
}

func newStream(delay time.Duration) *stream {
	s := &stream{delay: delay}
	s.changed.L = &s.mu
	return s
}

func (s *stream) change(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
	s.changed.Broadcast()
}

// wait returns after a change, the next arrival or the read deadline. The caller holds mu.
func (s *stream) wait() {
	until := s.readDeadline
	if len(s.segments) > 0 && (until.IsZero() || s.segments[0].arrives.Before(until)) {
		until = s.segments[0].arrives
	}
	if !until.IsZero() {
		wake := func() { s.change(func() {}) }
		timer := time.AfterFunc(time.Until(until), wake)
		defer timer.Stop()
	}
	s.changed.Wait()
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
	for ; ; s.wait() {
		switch {
		case s.readerClosed:
			return 0, net.ErrClosed
		case reached(s.readDeadline):
			return 0, os.ErrDeadlineExceeded
		case len(s.segments) == 0 && s.writerClosed:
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
	switch {
	case s.writerClosed:
		return 0, net.ErrClosed
	case reached(s.writeDeadline):
		return 0, os.ErrDeadlineExceeded
	case len(p) > 0 && !s.readerClosed:
		s.segments = append(s.segments, segment{bytes.Clone(p), time.Now().Add(s.delay)})
		s.changed.Broadcast()
	}
	return len(p), nil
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
