package etcd

import (
	"net/http"
	"time"
)

const (
	// maxHTTP2Streams bounds the requests on one connection of the HTTP server. Proxies and HTTP
	// clients open a further connection when one is full. gRPC's libraries have to be told to,
	// which serveGRPCOverHTTP does.
	maxHTTP2Streams = 250
	// freeReplies is how many short replies may wait on a connection whatever other clients do, so
	// that health checks get through.
	freeReplies = 16
)

func http2Limits() *http.HTTP2Config {
	return &http.HTTP2Config{
		MaxConcurrentStreams: maxHTTP2Streams,
		MaxReadFrameSize:     16 << 10,
		SendPingTimeout:      pingAfter,
		PingTimeout:          pingTimeout,
		// A stream's deadline does not end a write to the socket.
		WriteByteTimeout: writeTimeout,
		// The connection's buffer holds the windows of all streams, so no request blocks another.
		MaxReceiveBufferPerStream:     streamWindow,
		MaxReceiveBufferPerConnection: maxHTTP2Streams * streamWindow,
	}
}

// limitUnread bounds the memory that an HTTP/2 client can tie up by not reading its replies.
//
// net/http sends a short reply, such as a refusal, after the handler has returned. It keeps the
// request and its body until the client takes that reply, and no limit counts them. So limitUnread
// flushes the reply itself. Beyond freeReplies, the wait counts as a call without a keyspace, and
// if the limit on such calls is reached, the stream is reset.
func (s *Server) limitUnread(next http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if r.ProtoMajor != 2 {
			next(w, r)
			return
		}
		if r.Method != http.MethodPost {
			// Nothing reads or counts such a body, so net/http must not buffer it.
			_ = r.Body.Close()
		}

		reply := &bufferedReply{ResponseWriter: w}
		next(reply, r)
		_ = r.Body.Close()
		if !reply.pending {
			return
		}

		// The local address of a request leads to its connection.
		c := r.Context().Value(http.LocalAddrContextKey).(connAddr).conn
		defer c.unreadReplies.Add(-1)
		if c.unreadReplies.Add(1) > freeReplies {
			if !s.unassigned.takeFor(c, maxUnassignedCalls) {
				panic(http.ErrAbortHandler)
			}
			defer s.unassigned.releaseFor(c)
			_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(unassignedTimeout))
		}
		_ = reply.FlushError() // there is nobody to report a failure to
	}
}

// bufferedReply knows whether net/http may have bytes of a reply that it has yet to send.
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
