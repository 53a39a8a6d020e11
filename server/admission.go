package server

import (
	"fmt"
	"time"

	"flotilla/client/protocol"
)

// enter admits the native connection c. Unless it is refused, the caller must call leave later. At
// the limit on connections, c takes the place of the one that has been idle longest, which is
// returned for the caller to close. The displaced client reconnects with its next request.
func (s *Server) enter(c *clientConn) (displaced *clientConn, refusal *closeReason) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.closed {
		return nil, &closeReason{code: protocol.CloseShutdown, text: "node is stopping"}
	}
	if len(s.mu.conns) >= s.limits.conns {
		displaced = s.idlest()
		if displaced == nil {
			return nil, &closeReason{code: protocol.CloseOverload, text: s.describeHolders()}
		}
		delete(s.mu.conns, displaced)
	}

	c.touch()
	s.mu.conns[c] = struct{}{}
	s.goroutines.Add(1)
	s.metrics.conns.Inc()
	return displaced, nil
}

func (s *Server) leave(c *clientConn) {
	s.mu.Lock()
	delete(s.mu.conns, c)
	s.mu.Unlock()
	s.metrics.conns.Dec()
	s.goroutines.Done()
}

// touch records that c is in use.
func (c *clientConn) touch() { c.lastUsed.Store(int64(time.Since(c.server.startedAt))) }

// idlest returns the connection that has been idle longest, or nil if none is idle; s.mu is held.
func (s *Server) idlest() (found *clientConn) {
	// Times are nanoseconds since the server's start. A connection is idle if it was last used over
	// idleAfter ago, and has no request in progress and no unsent reply.
	oldest := int64(time.Since(s.startedAt) - idleAfter)
	for c := range s.mu.conns {
		if used := c.lastUsed.Load(); used < oldest && c.inFlight.Load() == 0 && c.out.Backlog() == 0 {
			found, oldest = c, used
		}
	}
	return found
}

// describeHolders returns the text of a refusal at the limit. It names the certificate that holds
// the most connections. s.mu is held.
func (s *Server) describeHolders() string {
	counts, topSerial := make(map[string]int), ""
	for c := range s.mu.conns {
		counts[c.serial]++
		if counts[c.serial] > counts[topSerial] {
			topSerial = c.serial
		}
	}
	return fmt.Sprintf("all %d client connections of this node are busy, %d of them with the certificate of serial %s",
		len(s.mu.conns), counts[topSerial], topSerial)
}
