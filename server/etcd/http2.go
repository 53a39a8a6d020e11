package etcd

import (
	"net/http"
	"time"
)

const (
	// maxHTTP2Streams bounds the concurrent requests on one connection of the HTTP server. Proxies
	// and HTTP clients open another connection when they reach this limit. gRPC's client libraries
	// queue their calls instead, so serveGRPCOverHTTP explicitly asks them for a new connection.
	maxHTTP2Streams = 250
	// freeReplies is how many unread short replies a connection may have before they count against
	// the limits of the node (see limitUnread). Thanks to this allowance, a health check is
	// answered even if other clients have exhausted those limits.
	freeReplies = 16
)

// http2Limits returns the HTTP/2 settings of the HTTP server.
func http2Limits() *http.HTTP2Config {
	return &http.HTTP2Config{
		MaxConcurrentStreams: maxHTTP2Streams,
		MaxReadFrameSize:     16 << 10,
		SendPingTimeout:      pingAfter,
		PingTimeout:          pingTimeout,
		// A write to the socket needs its own timeout, because the deadline of a stream does not
		// interrupt such a write.
		WriteByteTimeout: writeTimeout,
		// A stream's window is how many bytes the client may send before the handler reads them.
		// The connection's buffer is large enough for the windows of all streams, so an unread
		// request cannot block another request.
		MaxReceiveBufferPerStream:     streamWindow,
		MaxReceiveBufferPerConnection: maxHTTP2Streams * streamWindow,
	}
}

// limitUnread wraps a handler. It bounds the memory that an HTTP/2 client can tie up by not reading
// its replies.
//
// net/http buffers a short reply, such as a refusal, and sends it only after the handler has
// returned. It keeps the request and its body in memory until the client has read that reply. The
// server's other limits miss this memory, because they count only running handlers.
//
// So limitUnread flushes the reply before it returns, and counts the request for as long as the
// flush waits for the client. The first freeReplies waiting requests of a connection are always
// allowed. Each further one is counted in s.unassigned, which limits the calls that belong to no
// keyspace. If that limit is reached, the stream is reset.
func (s *Server) limitUnread(next http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if r.ProtoMajor != 2 {
			next(w, r)
			return
		}
		if r.Method != http.MethodPost {
			// Handlers read only the body of a POST, and only such a body is charged to a memory
			// budget. Close any other body, so that net/http does not buffer it.
			_ = r.Body.Close()
		}

		reply := &bufferedReply{ResponseWriter: w}
		next(reply, r)
		_ = r.Body.Close()
		if !reply.pending {
			return
		}

		// Find the connection of the request. This package's connections return a connAddr as their
		// local address, and a connAddr has a pointer to its connection.
		c := r.Context().Value(http.LocalAddrContextKey).(connAddr).conn
		defer c.unreadReplies.Add(-1)
		if c.unreadReplies.Add(1) > freeReplies {
			if !s.unassigned.takeFor(c, maxUnassignedCalls) {
				// net/http resets the stream when a handler panics with this value.
				panic(http.ErrAbortHandler)
			}
			defer s.unassigned.releaseFor(c)
			_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(unassignedTimeout))
		}
		_ = reply.FlushError() // there is nobody to report a failure to
	}
}

// bufferedReply is a ResponseWriter that notes in pending whether bytes were written since the last
// flush. net/http may still hold those bytes.
type bufferedReply struct {
	http.ResponseWriter
	pending bool
}

func (b *bufferedReply) Write(p []byte) (int, error) {
	b.pending = true
	return b.ResponseWriter.Write(p)
}

// FlushError flushes the reply. http.ResponseController calls this method and Unwrap.
func (b *bufferedReply) FlushError() error {
	b.pending = false
	return http.NewResponseController(b.ResponseWriter).Flush()
}

func (b *bufferedReply) Unwrap() http.ResponseWriter { return b.ResponseWriter }
