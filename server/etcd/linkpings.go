package etcd

import (
	"bytes"
	"net"
	"time"

	"golang.org/x/net/http2"
)

const (
	frameHeaderBytes = 9
	// ackAfterBytes is how much is written to a client before its link ping is acknowledged (see
	// linkPings). The client widens its flow-control windows only if more than 42 KiB arrive
	// between a ping and its acknowledgement. So an acknowledgement after fewer bytes would tell it
	// nothing.
	ackAfterBytes = 16 << 10
	// longLink is the round trip from which acknowledgements are not held back. A link ping answers
	// a write, so the time since the last write is an estimate of the round trip.
	//
	// The client takes a delayed acknowledgement for a longer round trip, and widens no window
	// until several more pings have corrected its estimate. If the real round trip is long too,
	// those pings take too much time.
	longLink = 10 * time.Millisecond
)

// linkPingAck is the HTTP/2 frame that acknowledges a link ping: the ping with which grpc-go
// measures the bandwidth of a connection. It is a frame header (length 8, type, flags, stream 0),
// and the eight bytes that grpc-go puts in every such ping. Pings that test whether we are alive
// have other content.
var linkPingAck = []byte{0, 0, 8, byte(http2.FramePing), byte(http2.FlagPingAck), 0, 0, 0, 0, 2, 4, 16, 16, 9, 14, 7, 7}

// linkPings wraps a connection of the gRPC server, to keep a quiet client from sending a ping after
// every response.
//
// Go's gRPC client sizes its flow-control windows by how much data arrives between a ping and its
// acknowledgement. It sends such a "link ping" whenever data arrives and no link ping is
// outstanding. With one small response at a time, that doubles the system calls at both ends.
//
// The client sets no deadline for the acknowledgement. So linkPings takes the acknowledgement out
// of the server's output, and the client sends no further link ping. Once enough data has been
// written to be worth measuring, it puts the acknowledgement back in, between two frames.
//
// Invariant: the client gets gRPC's frames whole and in their order, except that one
// acknowledgement may come later. gRPC writes from one goroutine at a time, so there is no lock.
type linkPings struct {
	net.Conn
	written framePosition
	wroteAt time.Time
	// holding says that an acknowledgement is held back, and since is the number of bytes written
	// since then.
	holding bool
	since   int
}

// Write passes gRPC's bytes on. If they begin with the acknowledgement of a link ping, it may hold
// that back until ackAfterBytes have been written.
func (c *linkPings) Write(p []byte) (int, error) {
	between := c.written.betweenFrames()
	withheld := 0
	if between && !c.holding && bytes.HasPrefix(p, linkPingAck) && time.Since(c.wroteAt) < longLink {
		c.holding = true
		c.since = 0
		withheld = len(linkPingAck)
	}

	p = p[withheld:]
	if len(p) == 0 {
		return withheld, nil
	}

	c.since += len(p)
	if between && c.holding && c.since > ackAfterBytes {
		c.holding = false
		if _, err := c.Conn.Write(linkPingAck); err != nil {
			return 0, err
		}
	}

	c.written.advance(p)
	c.wroteAt = time.Now()
	n, err := c.Conn.Write(p)
	return withheld + n, err
}

// framePosition follows the boundaries of the HTTP/2 frames in a stream of bytes. A write may begin
// and end anywhere in a frame, and a stored value in a response may look like an acknowledgement.
// So an acknowledgement may be taken out or put in only at a known boundary.
type framePosition struct {
	header      [frameHeaderBytes]byte // of the current frame
	headerBytes int                    // how much of an incomplete header has passed
	payloadLeft int
	// inHeaders says that a block of headers continues in the next frame. Nothing may come
	// between them.
	inHeaders bool
}

func (f *framePosition) betweenFrames() bool {
	return f.headerBytes == 0 && f.payloadLeft == 0 && !f.inHeaders
}

// advance moves the position past the bytes p.
func (f *framePosition) advance(p []byte) {
	for len(p) > f.payloadLeft {
		p = p[f.payloadLeft:]
		f.payloadLeft = 0
		n := copy(f.header[f.headerBytes:], p)
		p = p[n:]
		f.headerBytes += n
		if f.headerBytes < frameHeaderBytes {
			return
		}
		h := &f.header
		kind, flags := http2.FrameType(h[3]), http2.Flags(h[4])
		f.headerBytes = 0
		// A frame header begins with the payload's length, in three bytes.
		f.payloadLeft = int(h[0])<<16 | int(h[1])<<8 | int(h[2])
		f.inHeaders = (kind == http2.FrameHeaders || kind == http2.FrameContinuation) &&
			!flags.Has(http2.FlagHeadersEndHeaders)
	}
	f.payloadLeft -= len(p)
}
