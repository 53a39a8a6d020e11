package etcd

import (
	"net"
	"sync"

	"golang.org/x/net/http2"
)

// gracefulGoAway is HTTP/2's frame GOAWAY, with the highest stream id and no error. It tells the
// client to begin no further stream, and refuses none that is on its way (RFC 9113, section 6.8).
var gracefulGoAway = []byte{
	0, 0, 8, byte(http2.FrameGoAway), 0, 0, 0, 0, 0,
	0x7f, 0xff, 0xff, 0xff, 0, 0, 0, 0,
}

// goAwayConn wraps a connection of HTTP/2, so that its client can be sent away at any time. gRPC's
// server can do that only for all its connections together, and net/http only in a response.
//
// Invariant: the client gets the server's frames whole and in their order, with at most one
// gracefulGoAway between two of them.
type goAwayConn struct {
	net.Conn

	// mu is held for each write, and guards the fields below.
	mu       sync.Mutex
	position framePosition
	// hasWritten says that the server has begun its first frame, which must be its settings.
	hasWritten bool
	// isDue says that the GOAWAY waits for the end of a frame.
	isDue bool
}

// Write passes the server's bytes on.
func (c *goAwayConn) Write(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	n, err := c.Conn.Write(p)
	c.position.advance(p[:n])
	c.hasWritten = c.hasWritten || n > 0
	c.writeIfDue()
	return n, err
}

// send writes the GOAWAY now, or after the frame that the server has begun.
func (c *goAwayConn) send() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.isDue = true
	c.writeIfDue()
}

func (c *goAwayConn) writeIfDue() {
	if c.isDue && c.hasWritten && c.position.betweenFrames() {
		c.isDue = false
		_, _ = c.Conn.Write(gracefulGoAway) // If this fails, so does the server's next write.
	}
}
