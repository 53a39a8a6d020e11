package etcd

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	gateway "github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
)

const (
	// bodyTimeout bounds the reading of a unary request, and writeTimeout the writing of one message.
	bodyTimeout  = 30 * time.Second
	writeTimeout = time.Minute
	// lastWriteTimeout is what remains of writeTimeout once the call has ended.
	lastWriteTimeout = time.Second
)

// serveJSON serves m as etcd's JSON gateway does.
func (s *Server) serveJSON(m *method, w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodPost {
		writeStatus(w, status.Error(codes.Unimplemented, http.StatusText(http.StatusMethodNotAllowed)))
		return
	}
	t := &jsonTransport{method: m, w: w, control: http.NewResponseController(w), body: io.LimitedReader{R: r.Body}, limit: s.cfg.messageBytes()}
	if m.stream != nil {
		_ = t.control.EnableFullDuplex() // HTTP/1 has it
		_ = t.control.SetReadDeadline(time.Time{})
		t.decoder = json.NewDecoder(&t.body)
	}
	if m.lasts() {
		w.Header().Set("Connection", "close") // ending a blocked read spoils the connection
	}
	c := s.httpCall(r)
	c.transport = t
	t.finish(c.serve(m))
}

// httpCall begins a call for r.
func (s *Server) httpCall(r *http.Request) *call {
	return &call{
		ctx: r.Context(), server: s, conn: r.Context().Value(http.LocalAddrContextKey).(connAddr).conn, authority: r.Host,
		needsLeader: r.Header.Get(gateway.MetadataHeaderPrefix+rpctypes.MetadataRequireLeaderKey) == rpctypes.MetadataHasLeader,
	}
}

// jsonTransport is the transport of one HTTP request.
type jsonTransport struct {
	method  *method
	w       http.ResponseWriter
	control *http.ResponseController
	// limit is the size of a message as protobuf. Its JSON may be twice as long.
	limit int
	// finished keeps goroutines that outlive the handler away from the request.
	finished atomic.Bool

	reading sync.Mutex
	body    io.LimitedReader
	// decoder splits the body of a stream into messages.
	decoder  *json.Decoder
	received bool

	writing sync.Mutex
	sent    bool
}

func (t *jsonTransport) recv() ([]byte, error) {
	t.reading.Lock()
	defer t.reading.Unlock()
	text, err := t.read()
	first := !t.received
	t.received = true
	switch {
	case t.body.N == 0:
		return nil, rpctypes.ErrGRPCRequestTooLarge
	case errors.Is(err, io.EOF) && first: // an empty body is an empty message
		return nil, nil
	case errors.Is(err, io.EOF):
		return nil, io.EOF
	}
	m := t.method.request.ProtoReflect().New().Interface()
	if err := cmp.Or(err, protojson.UnmarshalOptions{DiscardUnknown: true, RecursionLimit: maxDepth}.Unmarshal(text, m)); err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	if proto.Size(m) > t.limit {
		return nil, rpctypes.ErrGRPCRequestTooLarge
	}
	return proto.Marshal(m)
}

// read returns the JSON of the next message.
func (t *jsonTransport) read() (text json.RawMessage, err error) {
	t.body.N = 2 * int64(t.limit)
	if t.finished.Load() {
		return nil, net.ErrClosed
	}
	if t.decoder != nil {
		err = t.decoder.Decode(&text)
		return text, err
	}
	if text, err = io.ReadAll(&t.body); err == nil && len(bytes.TrimSpace(text)) == 0 {
		return nil, io.EOF
	}
	return text, err
}

func (t *jsonTransport) send(message encoded, unread account) error {
	if size := message.size(); unread != (account{}) {
		unread.add(size)
		defer unread.add(-size)
	}
	m := t.method.response.ProtoReflect().New().Interface()
	if err := proto.Unmarshal(slices.Concat(message...), m); err != nil {
		return err
	}
	text, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(m)
	if err != nil {
		return err
	}
	if t.method.stream != nil {
		text = slices.Concat([]byte(`{"result":`), text, []byte("}"))
	}
	var compact bytes.Buffer // protojson adds spaces that differ from build to build
	if err := json.Compact(&compact, text); err != nil {
		return err
	}
	return t.write(compact.Bytes())
}

func (t *jsonTransport) write(text []byte) error {
	t.writing.Lock()
	defer t.writing.Unlock()
	if t.finished.Load() {
		return context.Canceled
	}
	t.sent = true
	_ = t.control.SetWriteDeadline(time.Now().Add(writeTimeout))
	if t.method.stream == nil {
		_, err := t.w.Write(text)
		return err
	}
	if _, err := t.w.Write(append(text, '\n')); err != nil { // one chunk, because some clients parse chunk by chunk
		return err
	}
	return t.control.Flush()
}

// finish ends blocked reads and writes, and tells the client of err.
func (t *jsonTransport) finish(err error) {
	t.finished.Store(true)
	if t.method.lasts() {
		_ = t.control.SetReadDeadline(time.Now())
		_ = t.control.SetWriteDeadline(time.Now().Add(lastWriteTimeout))
	}
	t.reading.Lock()
	defer t.reading.Unlock()
	t.writing.Lock()
	defer t.writing.Unlock()
	_ = t.control.SetWriteDeadline(time.Now().Add(writeTimeout))
	switch {
	case err == nil:
	case t.method.stream != nil:
		if !t.sent {
			t.w.WriteHeader(gateway.HTTPStatusFromCode(status.Code(err)))
		}
		_ = json.NewEncoder(t.w).Encode(map[string]errorBody{"error": errorBodyOf(err)})
	case !t.sent:
		writeStatus(t.w, err)
	}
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

func writeStatus(w http.ResponseWriter, err error) {
	body := errorBodyOf(err)
	body.Error = body.Message
	writeJSON(w, gateway.HTTPStatusFromCode(body.Code), body)
}

func writeJSON(w http.ResponseWriter, code int, v any) {
	text, _ := json.Marshal(v) // only strings and numbers
	w.WriteHeader(code)
	_, _ = w.Write(text) // fails only if the client is gone
}
