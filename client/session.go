package client

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"

	"flotilla/client/protocol"
	"flotilla/internal/format/kvwire"
	"flotilla/raft/wire"
)

// session is the client's session in one group. The group remembers the result of each write by
// session id and sequence number, so a retried write is applied only once.
//
// Many writes share a session. A write takes a ticket with the next sequence number
// (acquireTicket), sends it with each try, and finally gives it back (finish). Writes may finish in
// any order. low is the lowest sequence number that is not finished. Requests carry it, which tells
// the group which results it may forget.
//
// The group must remember all results from low on. To limit that, next may be ahead of low by at
// most the constant window. When it is that far ahead, the window is full, and new writes wait.
//
// For example, the writes 5, 6 and 7 are under way, so low is 5 and next is 8. When 6 finishes, low
// stays 5. When 5 finishes too, low moves to 7.
//
// The first write opens the session, while the others wait for that. Until then, and after the
// session has expired, id is kvwire.NoSession.
type session struct {
	group wire.GroupID
	mu    struct {
		sync.Mutex
		id kvwire.SessionID
		// The sequences in [low, next) have been issued; finished marks the completed ones.
		low, next kvwire.Sequence
		finished  [window]bool
		// opening is set while a write tries to open the session. changed is closed and replaced
		// when that try ends, when a full window gets a free slot, and when the session expires.
		opening bool
		changed chan struct{}
		// refusal is the error with which a node has refused the last try to open the session, or
		// nil. A write that times out while it waits for the session reports it as the cause.
		refusal error
	}
}

// ticket holds the session id and the sequence number of one write. low is the session's low at the
// time when the ticket was given out.
type ticket struct {
	id       kvwire.SessionID
	seq, low kvwire.Sequence
}

// session returns the client's session in group g. It may not be open yet.
func (c *Client) session(g wire.GroupID) *session {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.mu.sessions[g]
	if s == nil {
		s = &session{group: g}
		s.mu.changed = make(chan struct{})
		c.mu.sessions[g] = s
	}
	return s
}

// acquireTicket returns a ticket with the session's next sequence number. It opens the session if
// necessary, and waits while the window is full. The caller must pass the ticket to finish.
func (c *Client) acquireTicket(ctx context.Context, s *session) (ticket, error) {
	for first := true; ; first = false {
		s.mu.Lock()
		isOpen := s.mu.id != kvwire.NoSession
		windowFull := s.mu.next-s.mu.low >= window
		if isOpen && !windowFull {
			t := ticket{id: s.mu.id, seq: s.mu.next, low: s.mu.low}
			s.mu.next++
			s.mu.Unlock()
			return t, nil
		}
		if !isOpen && !s.mu.opening {
			s.mu.opening = true
			// On its first pass, a write discards the refusal of an earlier attempt, which may be
			// old. A write that has waited keeps the refusal. It takes over from a write that has
			// just given up, so the refusal is still current.
			if first {
				s.mu.refusal = nil
			}
			s.mu.Unlock()
			if err := c.open(ctx, s); err != nil {
				return ticket{}, err
			}
			continue
		}

		changed := s.mu.changed
		s.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
		case <-c.ctx.Done():
			return ticket{}, ErrClosed
		}
		if ctx.Err() != nil {
			return ticket{}, s.timeoutError(ctx)
		}
	}
}

// timeoutError returns the error of a write whose ctx has ended while it waited for the session.
func (s *session) timeoutError(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.refusal == nil {
		return context.Cause(ctx)
	}
	return wrapEnd(ctx, context.Cause(ctx), s.mu.refusal)
}

// open opens the session for all waiting writes. If a reply is lost, an unused session stays in the
// group until it is evicted.
//
// The first sequence number is random, because a cluster restored from a backup reissues session
// ids that running clients may still hold. If two clients of session 7 both started at 1, each
// would get the stored results of the other's writes. With random starts their numbers are far
// apart. The group then refuses the client with the lower numbers, which opens a new session.
func (c *Client) open(ctx context.Context, s *session) error {
	q := &protocol.Request{Kind: protocol.KindOpenSession, Group: s.group}
	// readObserved retries the request, and passes the error of each try to the function.
	r, err := c.readObserved(ctx, nil, q, func(err error) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.mu.refusal = asRefusal(err)
	})
	if err == nil && (r.Outcome != kvwire.OK || r.Session == kvwire.NoSession) {
		err = fmt.Errorf("open a session in group %d: %w", s.group, errUnexpected)
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if err == nil {
		first := 1 + kvwire.Sequence(rand.Uint64N(maxFirstSequence))
		s.mu.id = r.Session
		s.mu.low, s.mu.next = first, first
		s.mu.finished = [window]bool{}
	}
	s.mu.opening = false
	s.broadcast()
	return err
}

// ackedBelow returns the sequence below which all writes of t's session are finished. Each try of t
// sends it to the group.
func (s *session) ackedBelow(t ticket) kvwire.Sequence {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.id != t.id {
		// The session was replaced meanwhile, and s.mu.low belongs to the new one.
		return t.low
	}
	return s.mu.low
}

// finish gives t back. Its write must never be tried again.
func (s *session) finish(t ticket) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.id != t.id {
		return
	}
	// finished is a ring, indexed by sequence. Move low past all the sequences that are finished.
	s.mu.finished[t.seq%window] = true
	low := s.mu.low
	for s.mu.finished[s.mu.low%window] {
		s.mu.finished[s.mu.low%window] = false
		s.mu.low++
	}
	wasFull := s.mu.next-low >= window
	if wasFull && s.mu.low != low {
		// A write may be waiting for the slot that has become free.
		s.broadcast()
	}
}

// expire forgets t's session, because the group has dropped it or another client uses its id.
func (s *session) expire(t ticket) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.id == t.id {
		s.mu.id = kvwire.NoSession
		s.broadcast()
	}
}

// broadcast wakes the writes that wait in acquireTicket. The caller holds s.mu.
func (s *session) broadcast() {
	close(s.mu.changed)
	s.mu.changed = make(chan struct{})
}

// closeSessions tries, for at most closeTimeout, to close the client's sessions.
func (c *Client) closeSessions() {
	ctx, cancel := context.WithTimeout(c.ctx, closeTimeout)
	defer cancel()
	c.mu.Lock()
	sessions := c.mu.sessions
	c.mu.sessions = make(map[wire.GroupID]*session)
	c.mu.Unlock()
	var wg sync.WaitGroup
	for _, s := range sessions {
		s.mu.Lock()
		id := s.mu.id
		s.mu.Unlock()
		p := c.leaderPeer(s.group)
		if id == kvwire.NoSession || p == nil {
			continue
		}
		wg.Go(func() {
			// If this fails, the group evicts the session eventually.
			// The argument wire.MetadataGroup says that any node may answer.
			_, _, _ = c.try(ctx, p, wire.MetadataGroup, &protocol.Request{
				Kind:    protocol.KindCloseSession,
				Group:   s.group,
				Session: id,
			})
		})
	}
	wg.Wait()
}
