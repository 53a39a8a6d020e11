package etcd

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	gateway "github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"flotilla/internal/util/budget"
)

const (
	// bodyTimeout is the time that a client has to send the body of a unary request.
	bodyTimeout = 30 * time.Second
	// jsonCopies estimates the memory that a request takes while it is turned into a command, as a
	// multiple of the length of its JSON text.
	jsonCopies = 4
	// jsonFlushBytes is how much of a response's text is collected before it is written. A message
	// of a stream may be collected up to maxJSONChunk bytes; see jsonOutput.
	jsonFlushBytes = 64 << 10
	maxJSONChunk   = 32 << 20
)

// serveJSON serves one HTTP request for m, a method of etcd's API, as etcd's JSON gateway does. It
// makes a call with a jsonTransport, and runs the same handler as for gRPC. m.stream is nil if the
// method is unary, which means that it has one request and one response.
func (s *Server) serveJSON(m *method, w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodPost {
		writeStatus(w, status.Error(codes.Unimplemented, http.StatusText(http.StatusMethodNotAllowed)))
		return
	}

	// A stream flushes each message to the client. Over HTTP/2 a unary response is flushed too.
	// Otherwise it would stay in a buffer after the call has ended, when no limit counts its memory
	// any more; see limitUnread.
	flushes := m.stream != nil || r.ProtoMajor == 2
	t := &jsonTransport{method: m, httpReply: newHTTPReply(w, flushes)}
	// The request's body is read through two readers. t.limitedBody limits the size, and reads from
	// t.bodyReader, which reserves memory.
	t.bodyReader.from, t.limitedBody.R = r.Body, &t.bodyReader
	if m.stream != nil {
		_ = t.control.EnableFullDuplex() // only HTTP/1 needs it
		_ = t.control.SetReadDeadline(time.Time{})
		t.decoder = json.NewDecoder(&t.limitedBody)
	}

	c := s.httpCall(r)
	c.transport = t
	t.call = c
	t.contentLength = r.ContentLength
	if r.ProtoMajor == 2 {
		c.window = &t.window
		defer t.window.close()
	}
	if r.ProtoMajor == 1 && m.kind == watchKind {
		t.finish(c.serveUntilMove(m))
		return
	}
	t.finish(c.serve(m))
}

// httpCall begins a call for r.
func (s *Server) httpCall(r *http.Request) *call {
	conn := r.Context().Value(http.LocalAddrContextKey).(connAddr).conn
	// Record the client's user agent for diagnostics, if this is the connection's first call.
	s.peerOf(conn, r.UserAgent())
	requireLeader := r.Header.Get(gateway.MetadataHeaderPrefix + rpctypes.MetadataRequireLeaderKey)
	return &call{
		ctx:        r.Context(),
		server:     s,
		conn:       conn,
		hostHeader: r.Host,
		token: cmp.Or(
			r.Header.Get(gateway.MetadataHeaderPrefix+rpctypes.TokenFieldNameGRPC),
			r.Header.Get("Authorization"),
			r.Header.Get(gateway.MetadataHeaderPrefix+rpctypes.TokenFieldNameSwagger),
		),
		needsLeader: requireLeader == rpctypes.MetadataHasLeader,
	}
}

// jsonTransport reads and writes the messages of one call that has arrived as an HTTP request. The
// handlers of etcd's API know only protobuf, so recv translates each JSON message of the client,
// and send translates each response. A unary call has one message each way. On a stream the
// messages follow each other in the body, and each response is wrapped as {"result": ...}.
//
// Memory must be reserved before it is used. recv does that through the function admit, which may
// refuse. admit gets the size of the message, and the memory that the next step takes. recv calls
// it before reading a long message, and again, with size 0, before parsing any message.
//
// The embedded httpReply writes to the client. Its field sent says that the response has begun,
// finished says that the handler has returned, and control is the http.ResponseController.
type jsonTransport struct {
	call   *call
	method *method
	*httpReply
	// window reserves memory for what HTTP/2 may buffer of the body, until the body has been read.
	window window

	// reading is held while the body is read, so that finish can wait for the read to end.
	reading     sync.Mutex
	limitedBody io.LimitedReader
	bodyReader  admittedReader // the reader that limitedBody wraps
	// contentLength is the body's Content-Length, or -1 if it has none.
	contentLength int64
	// decoder splits the body of a stream into messages.
	decoder *json.Decoder
	// received says that recv has already read from the body.
	received bool
}

// recv reads the next JSON message, and translates it to protobuf. limit is the largest size as
// protobuf, and the JSON may be twice as long.
func (t *jsonTransport) recv(limit int, admit admitFunc) ([]byte, error) {
	t.reading.Lock()
	defer t.reading.Unlock()
	// size is the expected length of the JSON text: the longest that is allowed, or the body's
	// declared length if that is less. t.bodyReader reserves memory for that length only if the
	// message turns out to be longer than minCountedBytes.
	size := 2 * int64(limit)
	t.limitedBody.N = size
	if t.contentLength >= 0 {
		size = min(size, t.contentLength)
	}

	t.bodyReader.begin(func() error { return admit(min(int(size), limit), jsonCopies*size) })
	text, err := t.read()
	if t.bodyReader.ended.Load() {
		t.window.close()
	}
	if t.bodyReader.refusal != nil {
		return nil, t.bodyReader.refusal
	}

	first := !t.received
	t.received = true
	switch {
	case t.limitedBody.N == 0:
		// t.limitedBody.N is what is left of the size limit, so the message is too long.
		return nil, rpctypes.ErrGRPCRequestTooLarge
	case errors.Is(err, io.EOF) && first: // an empty body is an empty message
		return nil, nil
	case errors.Is(err, io.EOF):
		return nil, io.EOF
	}

	return t.toProtobuf(text, err, limit, admit)
}

// toProtobuf translates the JSON text of one request. readErr is the error, if any, with which
// reading the text has ended. It is reported like a syntax error.
func (t *jsonTransport) toProtobuf(text []byte, readErr error, limit int, admit admitFunc) ([]byte, error) {
	// Decoding allocates a struct for each JSON object, so reserve txnPartMemory bytes for each
	// opening brace.
	if err := admit(0, int64(bytes.Count(text, []byte("{")))*txnPartMemory); err != nil {
		return nil, err
	}
	m := t.method.request.ProtoReflect().New().Interface()
	err := cmp.Or(readErr, strictJSON.Unmarshal(text, m))
	if err != nil && readErr == nil {
		if err := admit(0, jsonCopies*int64(len(text))); err != nil {
			return nil, err
		}
		// If the second parser fails too, the error of the first is the more helpful one.
		if parseOldJSON(text, m) == nil {
			err = nil
		}
	}
	if err != nil {
		if t.method.secret { // the request holds a password, which the error could quote
			err = errors.New("flotilla: the body is not the JSON of this request")
		}
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	if proto.Size(m) > limit {
		return nil, rpctypes.ErrGRPCRequestTooLarge
	}
	return proto.Marshal(m)
}

// admittedReader reads a request's body. It reads the first minCountedBytes bytes of each message
// without reserving memory. Before it reads more, it calls admit. If that fails, refusal holds the
// error.
type admittedReader struct {
	from           io.Reader
	unreservedLeft int          // bytes that may still be read without asking
	admit          func() error // nil once it was called
	refusal        error
	// ended says that the body was read to its end.
	ended atomic.Bool
}

// begin prepares r for the next message.
func (r *admittedReader) begin(admit func() error) {
	r.unreservedLeft, r.admit = minCountedBytes, admit
}

func (r *admittedReader) Read(p []byte) (int, error) {
	if r.admit != nil && r.unreservedLeft <= 0 {
		r.refusal = r.admit()
		r.admit = nil
	}
	if r.refusal != nil {
		return 0, r.refusal
	}
	n, err := r.from.Read(p)
	r.unreservedLeft -= n
	if errors.Is(err, io.EOF) {
		r.ended.Store(true)
	}
	return n, err
}

// read returns the JSON of the next message.
func (t *jsonTransport) read() (text json.RawMessage, err error) {
	if t.finished.Load() {
		return nil, net.ErrClosed
	}
	if t.decoder != nil {
		err = t.decoder.Decode(&text)
		return text, err
	}
	text, err = io.ReadAll(&t.limitedBody)
	if err == nil && len(bytes.TrimSpace(text)) == 0 {
		return nil, io.EOF
	}
	return text, err
}

// send writes a protobuf message to the client as JSON. It then calls released, unless that is nil.
func (t *jsonTransport) send(message encoded, released func()) error {
	if released != nil {
		defer released()
	}
	out := jsonOutput{t: t}
	defer func() { out.reservation.Close() }()
	if t.method.stream != nil {
		out.text = []byte(`{"result":`)
	}
	if err := writeJSONOf(&out, t.method.response.ProtoReflect(), message); err != nil {
		return err
	}
	if t.method.stream != nil {
		out.text = append(out.text, "}\n"...)
	}
	return t.write(out.text)
}

// jsonOutput collects the JSON text of one message, and writes it to the client in chunks of about
// jsonFlushBytes. Some clients of streams expect each chunk to be a whole message. So for a stream
// the buffer grows instead, as long as the keyspace's memory budget allows.
type jsonOutput struct {
	t           *jsonTransport
	text        []byte
	reservation *budget.Reservation
}

func (o *jsonOutput) Write(p []byte) (n int, err error) {
	needed := len(o.text) + len(p)
	// If p does not fit and the buffer cannot grow, first send what the buffer has.
	if needed > max(cap(o.text), jsonFlushBytes) && len(o.text) > 0 && !o.grow(2*needed) {
		err = o.t.write(o.text)
		o.text = o.text[:0]
	}
	o.text = append(o.text, p...)
	return len(p), err
}

// grow enlarges the buffer of a stream's message to size bytes, and reports whether that was
// allowed.
func (o *jsonOutput) grow(size int) bool {
	if o.t.method.stream == nil || size > maxJSONChunk {
		return false
	}
	if o.reservation == nil {
		o.reservation = o.t.call.keyspace.tenant.Memory.Reservation()
	}
	if o.reservation.TryTake(int64(size)) != nil {
		return false
	}
	o.text = slices.Grow(o.text, size-len(o.text))
	// The reservation covers the old buffer and the new one. Keep only the size of the new one.
	o.reservation.Shrink(int64(size))
	return true
}

// finish is called when the handler has returned err. It ends blocked reads and writes, and sends
// err to the client unless it is nil.
func (t *jsonTransport) finish(err error) {
	t.finished.Store(true)
	// A long-lived call, such as a stream, may still have a goroutine blocked in reading the body.
	// A deadline in the past wakes it.
	unread := t.method.isLongLived() && !t.bodyReader.ended.Load()
	if unread {
		_ = t.control.SetReadDeadline(time.Now())
	}

	t.stopWrites()
	t.reading.Lock()
	defer t.reading.Unlock()
	if unread { // an HTTP/1 connection cannot be reused after an interrupted read
		closeAfterReply(t.w)
	}

	switch {
	case err == nil:
	case t.method.stream != nil:
		if !t.sent {
			t.w.WriteHeader(httpStatusOf(err))
		}
		_ = json.NewEncoder(t.w).Encode(map[string]streamError{"error": streamErrorOf(err)})
	case !t.sent:
		writeStatus(t.w, err)
	}
}

// closeAfterReply makes net/http close the connection after the response, even if the header has
// already been sent. net/http does that when a MaxBytesReader exceeds its limit, and offers no
// other way. So this reads one byte through a MaxBytesReader with the limit 0.
//
// The header "Connection: close" is no alternative, because every stream would have to send it in
// advance. On that header Python's HTTP client gives up its reference to the socket, and a program
// can then not shut the socket down to leave a watch.
func closeAfterReply(w http.ResponseWriter) {
	_, _ = io.Copy(io.Discard, http.MaxBytesReader(w, io.NopCloser(strings.NewReader("x")), 0))
}

// errorBody is a gRPC status in JSON.
type errorBody struct {
	// Error repeats Message for clients that were written for etcd 3.5. Streams leave it out.
	Error   string     `json:"error,omitempty"`
	Code    codes.Code `json:"code"`
	Message string     `json:"message"`
}

func errorBodyOf(err error) errorBody {
	s := status.Convert(err)
	return errorBody{Code: s.Code(), Message: s.Message()}
}

// streamError is the last message of a stream that fails. Clients that were written for etcd 3.4 or
// 3.5 use the fields besides errorBody to decide whether to try again.
type streamError struct {
	errorBody
	GRPCCode   codes.Code `json:"grpc_code"`
	HTTPCode   int        `json:"http_code"`
	HTTPStatus string     `json:"http_status"`
}

func streamErrorOf(err error) streamError {
	body := errorBodyOf(err)
	code := gateway.HTTPStatusFromCode(body.Code)
	return streamError{
		errorBody:  body,
		GRPCCode:   body.Code,
		HTTPCode:   code,
		HTTPStatus: http.StatusText(code),
	}
}

func writeStatus(w http.ResponseWriter, err error) {
	body := errorBodyOf(err)
	body.Error = body.Message
	// HTTP demands this header with status 401, and etcd fills it with the reason.
	if body.Code == codes.Unauthenticated {
		w.Header().Set("WWW-Authenticate", body.Message)
	}
	writeJSON(w, httpStatusOf(err), body)
}

func writeJSON(w http.ResponseWriter, code int, v any) {
	text, _ := json.Marshal(v) // only strings and numbers
	w.WriteHeader(code)
	_, _ = w.Write(text) // fails only if the client is gone
}
