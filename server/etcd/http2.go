package etcd

import (
	"net/http"
	"time"
)

const (
	// maxHTTP2Streams bounds the concurrent requests on one connection of the HTTP server. Proxies
	// and HTTP clients open a further connection when one is full. gRPC's libraries do so only if
	// the server tells them to, which serveGRPCOverHTTP does.
	maxHTTP2Streams = 250
	// freeReplies is how many unread short replies a connection may have without counting against
	// any shared limit. So health checks get through whatever other clients do.
	freeReplies = 16
)

func http2Limits() *http.HTTP2Config {
	return &http.HTTP2Config{
		MaxConcurrentStreams: maxHTTP2Streams,
		MaxReadFrameSize:     16 << 10,
		SendPingTimeout:      pingAfter,
		PingTimeout:          pingTimeout,
		// The socket needs a timeout of its own, because a stream's deadline does not end a write
		// to it.
		WriteByteTimeout: writeTimeout,
		// A stream's window is how much its client may send ahead. The connection's buffer holds
		// the windows of all streams, so no request blocks another.
		MaxReceiveBufferPerStream:     streamWindow,
		MaxReceiveBufferPerConnection: maxHTTP2Streams * streamWindow,
	}
}

// limitUnread bounds the memory that an HTTP/2 client can tie up by not reading its replies.
//
// net/http sends a short reply, such as a refusal, only after the handler has returned. It keeps
// the request and its body until the client takes that reply. No limit counts that memory, because
// the handler has ended.
//
// So limitUnread flushes the reply itself, and counts the request while it waits for the client. If
// the connection has more than freeReplies such waits, each further one counts as an unassigned
// call, which is a call without a keyspace. If the limit on those calls is reached, the stream
// is reset.
func (s *Server) limitUnread(next http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if r.ProtoMajor != 2 {
			next(w, r)
			return
		}
		if r.Method != http.MethodPost {
			// Only the body of a POST is ever read and counted, so net/http must not buffer
			// any other.
			_ = r.Body.Close()
		}

		reply := &bufferedReply{ResponseWriter: w}
		next(reply, r)
		_ = r.Body.Close()
		if !reply.pending {
			return
		}

		// The listener's connections return a connAddr as their local address, which points back to
		// the connection.
		c := r.Context().Value(http.LocalAddrContextKey).(connAddr).conn
		defer c.unreadReplies.Add(-1)
		if c.unreadReplies.Add(1) > freeReplies {
			if !s.unassigned.takeFor(c, maxUnassignedCalls) {
				// This is how a handler has net/http reset the stream.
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

// FlushError and Unwrap are for http.ResponseController.
func (b *bufferedReply) FlushError() error {
	b.pending = false
	return http.NewResponseController(b.ResponseWriter).Flush()
}

func (b *bufferedReply) Unwrap() http.ResponseWriter { return b.ResponseWriter }
