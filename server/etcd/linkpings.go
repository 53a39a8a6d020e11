package etcd

import (
	"bytes"
	"net"
	"time"

	"golang.org/x/net/http2"
)

const (
	frameHeaderBytes = 9
	// ackAfterBytes is how much is written to a client before its link ping is acknowledged. The
	// client widens its windows only if more than 42 KiB arrive during one ping, so a shorter
	// measurement would tell it nothing.
	ackAfterBytes = 16 << 10
	// A link ping that comes longLink or more after the last write is acknowledged immediately. The
	// client would take a delay for part of the round trip, and widen no window until several more
	// pings had corrected its estimate. On a link with a long round trip, those pings take
	// too long.
	longLink = 10 * time.Millisecond
)

// linkPingAck is the HTTP/2 frame that acknowledges a link ping: the ping with which grpc-go
// measures the bandwidth of a connection. It is a frame header (length 8, type, flags, stream 0),
// and the eight bytes that grpc-go puts in every such ping. Pings that test whether we are alive
// have other content.
var linkPingAck = []byte{0, 0, 8, byte(http2.FramePing), byte(http2.FlagPingAck), 0, 0, 0, 0, 2, 4, 16, 16, 9, 14, 7, 7}

// linkPings is a connection of gRPC that keeps a quiet client from measuring the link after every
// response.
//
// Go's gRPC client sizes its windows by how much arrives between a ping and its acknowledgement. It
// sends such a link ping whenever data arrives and none is outstanding. With one small response at
// a time, that doubles the system calls at both ends. The client sets no deadline for the
// acknowledgement, so that can wait until there is something to measure.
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
	kept := 0
	if between && !c.holding && bytes.HasPrefix(p, linkPingAck) && time.Since(c.wroteAt) < longLink {
		c.holding = true
		c.since = 0
		kept = len(linkPingAck)
	}

	p = p[kept:]
	if len(p) == 0 {
		return kept, nil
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
	return kept + n, err
}

// framePosition is an offset in a stream of HTTP/2 frames. A write may begin and end anywhere in a
// frame, and a client's value may look like one.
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
