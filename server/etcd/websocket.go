package etcd

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/gorilla/websocket"
)

// tokenProtocol is the WebSocket subprotocol with which a client passes its login token. The token
// follows it in the same header, as in "Sec-WebSocket-Protocol: Bearer, TOKEN".
const tokenProtocol = "Bearer"

// serveWebSocket serves one call of the JSON gateway, which is etcd's API as JSON over HTTP, over a
// WebSocket. Each request and each response of the call is one text message.
//
// It presents the call to serveJSON as an ordinary POST. The socket takes the place of both the
// request's body and the response writer, so the call has the same limits and checks as any other.
func (s *Server) serveWebSocket(m *method, w http.ResponseWriter, r *http.Request) {
	upgrader := websocket.Upgrader{Subprotocols: []string{tokenProtocol}, HandshakeTimeout: writeTimeout}
	conn, err := upgrader.Upgrade(w, r, nil)
	if err != nil { // Upgrade has already sent the error to the client
		return
	}

	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	socket := &webSocket{conn: conn, clientStreams: m.clientStreams, cancel: cancel}
	defer socket.end()

	post := r.Clone(ctx)
	post.Method = http.MethodPost
	post.Body = io.NopCloser(socket)
	post.ContentLength = -1
	protocol, token, _ := strings.Cut(r.Header.Get("Sec-WebSocket-Protocol"), ",")
	if protocol == tokenProtocol {
		post.Header.Set("Authorization", strings.TrimSpace(token))
	}
	_ = socket.SetReadDeadline(time.Now().Add(bodyTimeout))
	s.serveJSON(m, socket, post)
}

// webSocket is an io.Reader of the client's messages and an http.ResponseWriter for the server's.
// One goroutine may read while another writes, and any may set deadlines.
type webSocket struct {
	conn *websocket.Conn
	// clientStreams says that the method takes a stream of requests, and not just one.
	clientStreams bool
	// cancel ends the call when the client has gone.
	cancel context.CancelFunc

	in io.Reader // the message that is being read, or nil
	// onlyRequestRead says that the method takes only one request, and that it has been read.
	onlyRequestRead bool

	out           io.WriteCloser // the message that is being written, or nil
	writeDeadline atomic.Pointer[time.Time]
}

// Read returns the bytes of the client's messages, one after the other. An error of the connection
// cancels the call.
func (s *webSocket) Read(p []byte) (n int, err error) {
	for n == 0 && err == nil && len(p) > 0 {
		if s.onlyRequestRead {
			return 0, io.EOF
		}
		if s.in == nil {
			_, s.in, err = s.conn.NextReader()
			if err != nil {
				break
			}
		}

		n, err = s.in.Read(p)
		// One message of the WebSocket has ended. If the method takes only one, the body ends here
		// too. The call then reads no more, so awaitClose takes over the reading, without a
		// deadline.
		if err == io.EOF {
			s.in, err = nil, nil
			s.onlyRequestRead = !s.clientStreams
			if s.onlyRequestRead {
				_ = s.SetReadDeadline(time.Time{})
				go s.awaitClose()
			}
		}
	}
	if err != nil {
		s.cancel()
	}
	return n, err
}

// awaitClose keeps reading from the socket after the request, and discards what it reads. Reading
// makes the library answer pings, and shows when the client leaves a call that waits, such as Lock.
// It ends with the connection.
func (s *webSocket) awaitClose() {
	defer s.cancel()
	for {
		if _, _, err := s.conn.NextReader(); err != nil {
			return
		}
	}
}

// Write adds to the current message. The gateway writes a newline after each message of a stream,
// so a final newline ends the message, and is not sent.
func (s *webSocket) Write(p []byte) (n int, err error) {
	if deadline := s.writeDeadline.Load(); deadline != nil {
		_ = s.conn.SetWriteDeadline(*deadline) // does no I/O, and so cannot fail
	}
	if s.out == nil {
		s.out, err = s.conn.NextWriter(websocket.TextMessage)
		if err != nil {
			return 0, err
		}
	}
	text, last := bytes.CutSuffix(p, []byte("\n"))
	_, err = s.out.Write(text)
	if err == nil && last {
		err, s.out = s.out.Close(), nil
	}
	return len(p), err
}

// end sends what is left of the response, and closes the socket. Errors mean that the client
// is gone.
func (s *webSocket) end() {
	if s.out != nil {
		_ = s.out.Close()
	}
	_ = s.conn.WriteControl(
		websocket.CloseMessage,
		websocket.FormatCloseMessage(websocket.CloseNormalClosure, ""),
		time.Now().Add(lastWriteTimeout),
	)
	_ = s.conn.Close()
}

// Header, WriteHeader and Flush do nothing. A WebSocket has no status and no header after its
// handshake, and Write has already sent each complete message.
func (*webSocket) Header() http.Header { return http.Header{} }
func (*webSocket) WriteHeader(int)     {}
func (*webSocket) Flush()              {}

func (s *webSocket) SetReadDeadline(t time.Time) error {
	return s.conn.NetConn().SetReadDeadline(t)
}

// SetWriteDeadline may be called from any goroutine, but the library's method of that name only
// from the one that writes. So it stores the deadline for the next Write to pass on.
func (s *webSocket) SetWriteDeadline(t time.Time) error {
	s.writeDeadline.Store(&t)
	return s.conn.NetConn().SetWriteDeadline(t) // also affects a write that is already blocked
}
