package etcd

import (
	"cmp"
	"context"
	"encoding/binary"
	"io"
	"math"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"flotilla/server/link/source"
)

const grpcContentType = "application/grpc"

func isGRPC(r *http.Request) bool {
	return r.ProtoMajor == 2 &&
		r.Method == http.MethodPost &&
		strings.HasPrefix(r.Header.Get("Content-Type"), grpcContentType)
}

// serveGRPCOverHTTP serves a gRPC call that has arrived at the HTTP server.
//
// The etcd port serves both gRPC and JSON. A connection that can only carry gRPC goes to the gRPC
// server. One that may carry both, such as a proxy's, goes to the HTTP server (see conn.onlyGRPC).
// For a gRPC call there, this file does gRPC's part by hand: it reads the metadata from the
// headers, frames the messages, and puts the status in the trailer. The call itself is then served
// by call.serve, like any other.
//
// grpc.Server.ServeHTTP would do the same, but it reads all that a client sends into memory. Here
// each message is read only after it has been admitted, which means that the node's limits and its
// memory budget allow it.
func (s *Server) serveGRPCOverHTTP(w http.ResponseWriter, r *http.Request) {
	m := s.methods[r.URL.Path]
	if m == nil {
		refuseRequest(w, r, unknownMethod(r.URL.Path))
		return
	}

	c := s.httpCall(r)
	// etcd accepts the token of a login under either of two header names.
	c.token = cmp.Or(r.Header.Get(rpctypes.TokenFieldNameGRPC), r.Header.Get(rpctypes.TokenFieldNameSwagger))
	c.needsLeader = r.Header.Get(rpctypes.MetadataRequireLeaderKey) == rpctypes.MetadataHasLeader
	// A keyspace that follows this one identifies itself in this header. Handlers look for it in
	// the gRPC metadata.
	if value := r.Header.Get(source.LinkHeader); value != "" {
		c.ctx = metadata.NewIncomingContext(c.ctx, metadata.Pairs(source.LinkHeader, value))
	}
	if timeout, ok := parseGRPCTimeout(r.Header.Get("Grpc-Timeout")); ok {
		ctx, cancel := context.WithTimeout(c.ctx, timeout)
		defer cancel()
		c.ctx = ctx
	}

	// The argument true makes the reply flush after each message. t.window reserves memory for the
	// bytes of the request that HTTP/2 may buffer before they are read.
	t := &grpcOverHTTP{
		httpReply: newHTTPReply(w, true),
		ctx:       c.ctx,
		method:    m,
		body:      grpcBody{r.Body, r.Header.Get("Grpc-Encoding")},
	}
	defer t.window.close()

	c.transport, c.window = t, &t.window
	w.Header().Set("Content-Type", grpcContentType)
	if m.isLongLived() {
		// A call such as a watch lasts for as long as its client likes. Lift the read deadline, and
		// count the call.
		_ = t.control.SetReadDeadline(time.Time{})
		defer c.conn.longLived.Add(-1)
		if c.conn.longLived.Add(1) >= maxHTTP2Streams {
			// Long-lived calls now occupy all streams that this connection may have. The client's
			// gRPC library would queue further calls until one of those ends, which may be never.
			// So ask the client for a new connection. net/http turns this header into an HTTP/2
			// GOAWAY, after which the open streams continue, and new calls use a new connection.
			w.Header().Set("Connection", "close")
			// A write without data sends the response header now. Its error is ignored, because the
			// call's next read or write fails too.
			_ = t.write()
		}
	}
	err := c.serve(m)
	t.stopWrites()
	setGRPCStatus(w.Header(), t.sent, err)
}

var grpcTimeUnits = map[string]time.Duration{
	"H": time.Hour,
	"M": time.Minute,
	"S": time.Second,
	"m": time.Millisecond,
	"u": time.Microsecond,
	"n": time.Nanosecond,
}

// parseGRPCTimeout parses the value of a Grpc-Timeout header, such as "250m" for 250 milliseconds.
// ok is false if the value is malformed, or too large for a Duration.
func parseGRPCTimeout(text string) (_ time.Duration, ok bool) {
	if text == "" {
		return 0, false
	}
	digits, unitName := text[:len(text)-1], text[len(text)-1:]
	n, err := strconv.ParseUint(digits, 10, 32)
	unit, knownUnit := grpcTimeUnits[unitName]
	if err != nil || !knownUnit {
		return 0, false
	}
	fits := time.Duration(n) <= math.MaxInt64/unit
	return time.Duration(n) * unit, fits
}

// setGRPCStatus sets the gRPC status for a call that has ended with err. sent says that the
// response header has been sent, so that the status must go into the trailer.
func setGRPCStatus(header http.Header, sent bool, err error) {
	prefix, s := "", status.Convert(err)
	if sent {
		prefix = http.TrailerPrefix
	}
	header.Set(prefix+"Grpc-Status", strconv.Itoa(int(s.Code())))
	header.Set(prefix+"Grpc-Message", strings.ReplaceAll(url.PathEscape(s.Message()), "%20", " "))
}

// grpcOverHTTP receives and sends the messages of one gRPC call that has arrived at the
// HTTP server.
type grpcOverHTTP struct {
	*httpReply
	grpcReceiver
	body grpcBody
}

func (t *grpcOverHTTP) recv(limit int, admit admitFunc) ([]byte, error) {
	return t.recvFrom(t.body, limit, admit)
}

// send writes one message. released, if it is not nil, is called once the message's memory is not
// needed any more.
func (t *grpcOverHTTP) send(message encoded, released func()) error {
	if released != nil {
		defer released()
	}
	// A gRPC message begins with five bytes: a zero for "not compressed", and the size.
	header := binary.BigEndian.AppendUint32([]byte{0}, uint32(message.size()))
	return t.write(append(encoded{header}, message...)...)
}

// grpcBody adapts the body of an HTTP request to messageReader, the interface through which
// grpcReceiver reads a gRPC stream. The names of its methods come from the gRPC library.
type grpcBody struct {
	from        io.Reader
	compression string
}

func (b grpcBody) RecvCompress() string { return b.compression }

func (b grpcBody) ReadMessageHeader(header []byte) error {
	_, err := io.ReadFull(b.from, header)
	return err
}

func (b grpcBody) Read(n int) (mem.BufferSlice, error) {
	data := make(mem.SliceBuffer, n)
	n, err := io.ReadFull(b.from, data)
	return mem.BufferSlice{data[:n]}, err
}
