package etcd

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"runtime"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"flotilla/internal/util/guard"
	"flotilla/server/internal/stack"
)

const (
	// streamWindow and connWindow are HTTP/2's flow-control windows: how many unread bytes a client
	// may send on one stream, and on one connection. Because they are fixed, gRPC sends no pings to
	// measure the path. It still widens a stream's window for a message that is being read.
	streamWindow = 64 << 10
	connWindow   = 4 << 20
	// readBuffer is small, because each connection keeps one and a kube-apiserver has two hundred
	// connections. Larger frames bypass it, and TLS has a buffer of its own.
	readBuffer = 4 << 10
	// maxHeaderBytes leaves space for tokens and tracing.
	maxHeaderBytes = 16 << 10
	// A client that is silent for pingAfter is pinged, and is disconnected if it does not answer
	// within pingTimeout. The client may itself ping every minPingInterval.
	pingAfter       = time.Minute
	pingTimeout     = 20 * time.Second
	minPingInterval = time.Second
	// minPooled is a capacity that is large enough for gRPC to return a buffer to its pool after
	// use. It does not return small buffers. See track.
	minPooled = 2 << 10
)

func (s *Server) newGRPC() *grpc.Server {
	limits := s.cfg.Limits
	return grpc.NewServer(
		grpc.UnknownServiceHandler(s.serveGRPC),
		grpc.ForceServerCodecV2(passThrough{}),
		grpc.ReadBufferSize(readBuffer),
		grpc.StaticStreamWindowSize(streamWindow),
		grpc.StaticConnWindowSize(connWindow),
		grpc.MaxHeaderListSize(maxHeaderBytes),
		grpc.ConnectionTimeout(handshakeTimeout),
		// Allow one stream more than the server's own limits do. A call beyond those limits then
		// reaches the server and is refused, instead of waiting in the client.
		grpc.MaxConcurrentStreams(uint32(limits.KeyspaceRequests+limits.KeyspaceStreams+1)),
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: pingAfter, Timeout: pingTimeout}),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{
			MinTime:             minPingInterval,
			PermitWithoutStream: true,
		}),
	)
}

// serveGRPC serves every gRPC method, in place of the handlers that gRPC would generate.
//
// All memory for a request and its response must be counted in the keyspace's budget. Generated
// handlers do not allow that: they read and decode a whole request before the server sees it, and
// do not tell when a response has been written. So this file works on a lower level:
//
//   - Messages stay encoded (passThrough).
//   - A request is admitted before it is read (grpcReceiver). That means that an admitFunc gets its
//     size, checks it against the limits, and reserves the memory. The memory is requestCopies
//     times the size, because the request is copied on its way into the log.
//   - Memory is reserved for the bytes that gRPC may buffer before the server reads them (window).
//   - A response stays counted until gRPC has written it (track).
func (s *Server) serveGRPC(_ any, stream grpc.ServerStream) error {
	ctx := stream.Context()
	path, _ := grpc.Method(ctx)
	// The path may name a keyspace before the method.
	keyspace, name := cutKeyspace(path)
	m := s.methods[name]
	if m == nil {
		return unknownMethod(name)
	}
	// A new goroutine has a small stack. Grow it once, and not in several steps. The handler of a
	// long-lived method runs in another goroutine.
	if m.isLongLived() {
		stack.Grow8KiB()
	} else {
		stack.Grow16KiB()
	}

	from, _ := peer.FromContext(ctx)
	t := &grpcTransport{
		stream: stream,
		conn:   from.LocalAddr.(connAddr).conn,
		ctx:    ctx,
		method: m,
	}
	defer t.window.close()
	if r, ok := grpc.ServerTransportStreamFromContext(ctx).(messageReader); ok && r.RecvCompress() != "" {
		// The request is compressed, so gRPC would compress the response too. The compressed copy
		// would then wait for the client without being counted in the memory budget. Every client
		// accepts uncompressed messages.
		_ = grpc.SetSendCompressor(ctx, encoding.Identity)
	}
	// peerOf records who the client is. Do that only for a connection's first call, because reading
	// the header allocates.
	if t.conn.peer.Load() == nil {
		s.peerOf(t.conn, metadataValue(ctx, "user-agent"))
	}

	c := &call{
		ctx:          ctx,
		server:       s,
		conn:         t.conn,
		transport:    t,
		window:       &t.window,
		hostHeader:   metadataValue(ctx, ":authority"),
		pathKeyspace: keyspace,
		token: cmp.Or(
			metadataValue(ctx, rpctypes.TokenFieldNameGRPC),
			metadataValue(ctx, rpctypes.TokenFieldNameSwagger),
		),
		needsLeader: metadataValue(ctx, rpctypes.MetadataRequireLeaderKey) == rpctypes.MetadataHasLeader,
	}
	c.noteUndo(m)
	// The guard turns a panic into an error, so that it ends only this call.
	return statusOf(s.guard.Do(guard.NoGroup, panicLabelRequest, func() error {
		return c.serve(m)
	}))
}

func unknownMethod(name string) error {
	return status.Errorf(codes.Unimplemented, "unknown method %.200q", name)
}

// metadataValue returns the first value of a key in the call's metadata, or "".
func metadataValue(ctx context.Context, key string) string {
	if values := metadata.ValueFromIncomingContext(ctx, key); len(values) > 0 {
		return values[0]
	}
	return ""
}

// grpcTransport receives and sends the messages of one call that has arrived at the gRPC server.
type grpcTransport struct {
	stream grpc.ServerStream
	conn   *conn
	grpcReceiver
}

// grpcReceiver reads the messages of one gRPC stream, and has each admitted before it is in memory.
type grpcReceiver struct {
	ctx    context.Context
	header [5]byte // of the current message: whether it is compressed, and its size
	window window
	method *method
}

// messageReader is the internal stream below a grpc.ServerStream, which can read a message's header
// separately. The public RecvMsg tells the size of a message only once all of it is in memory.
// These methods are not part of gRPC's stable API, so TestARequestIsCountedBeforeItIsRead fails if
// a new version drops them.
type messageReader interface {
	RecvCompress() string
	ReadMessageHeader(header []byte) error
	Read(n int) (mem.BufferSlice, error)
}

var errNoMessageReader = status.Error(codes.Internal, "flotilla: built with an unsupported version of gRPC")

func (t *grpcTransport) recv(limit int, admit admitFunc) ([]byte, error) {
	r, ok := grpc.ServerTransportStreamFromContext(t.stream.Context()).(messageReader)
	if !ok {
		return nil, errNoMessageReader
	}
	return t.recvFrom(r, limit, admit)
}

// recvFrom reads the header of a message, has admit accept its size, and only then reads the
// message.
func (t *grpcReceiver) recvFrom(r messageReader, limit int, admit admitFunc) ([]byte, error) {
	if err := t.awaitMessage(r); err != nil {
		return nil, readFailure(err)
	}
	size := int64(binary.BigEndian.Uint32(t.header[1:]))
	if size > int64(limit) {
		return nil, status.Errorf(codes.ResourceExhausted, "grpc: received message larger than max (%d vs. %d)",
			size, limit)
	}

	if err := admit(int(size), requestCopies*size); err != nil {
		return nil, err
	}
	data, err := r.Read(int(size))
	if errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	defer data.Free()

	// t.window has reserved memory for further messages that gRPC may buffer. If the method takes
	// only one message, awaitEnd can release that memory once the client has ended its stream. The
	// switch below decides whether and how to call it.
	compressed := t.header[0] != 0
	switch {
	case err != nil || t.method.clientStreams:
		// After an error, or if the method takes more messages, keep the reservation.
	case t.method.stream != nil:
		// The server streams its responses, so the call may run for long. Wait for the end here.
		err = t.awaitEnd(r)
	case t.method.waits || !t.window.reservation.Account().Uncontended():
		// The call is unary. etcd answers such a call without waiting for the end of the client's
		// stream, so this server can wait for it only in another goroutine. That is worth its cost
		// if the call may block for long (waits), or if the node's memory budget is in demand.
		go func() { _ = t.awaitEnd(r) }() // ends when the call does, at the latest
	}
	if err == nil && compressed {
		return inflate(r.RecvCompress(), data.Materialize(), limit, admit)
	}
	return data.Materialize(), readFailure(err)
}

// awaitMessage reads the header of the next message.
func (t *grpcReceiver) awaitMessage(r messageReader) error {
	if !t.method.clientStreams { // the only message follows immediately
		return r.ReadMessageHeader(t.header[:])
	}
	// A client's stream may stay idle for long. Release the window's memory while nothing is
	// buffered, and reserve it again when a message comes.
	t.window.drained()
	if err := r.ReadMessageHeader(t.header[:]); err != nil {
		return err
	}
	return t.window.reserveAgain(t.ctx)
}

// awaitEnd reads the end of the client's stream, which usually follows its only message
// immediately. gRPC buffers no more bytes after that, so the window's memory is released.
func (t *grpcReceiver) awaitEnd(r messageReader) error {
	switch err := r.ReadMessageHeader(t.header[:]); {
	case err == nil:
		return malformed(errors.New("it is a second message in a unary call"))
	case !errors.Is(err, io.EOF):
		return err
	}
	t.window.close()
	return nil
}

func readFailure(err error) error {
	if errors.Is(err, io.ErrUnexpectedEOF) {
		return malformed(err)
	}
	return err
}

// send queues one message for the client. released, if it is not nil, is called when the message's
// memory is no longer in use. It may be called more than once.
func (t *grpcTransport) send(message encoded, released func()) error {
	parts := make(mem.BufferSlice, 0, len(message))
	for _, part := range message {
		if len(part) > 0 {
			parts = append(parts, mem.SliceBuffer(part))
		}
	}
	// The parts are written in order, so it is enough to track the last one.
	if last := len(parts) - 1; released != nil && last >= 0 {
		parts[last] = t.track(parts[last].ReadOnlyData(), released)
	}
	err := t.stream.SendMsg(parts)
	if released != nil && (err != nil || len(parts) == 0) {
		released()
	}
	return err
}

// track wraps part in a buffer that calls released when gRPC has written it. That cannot be told
// from SendMsg, which only queues a message. But gRPC returns a written buffer to its pool, so
// track gives the buffer a pool of its own (notifyingPool).
//
// If a connection or stream breaks, gRPC may drop a buffer without returning it. So released is
// also called when the connection ends, or when the buffer is garbage collected.
func (t *grpcTransport) track(part []byte, released func()) mem.Buffer {
	// gRPC returns a buffer to its pool, and so calls Put below, only if the buffer is
	// large enough.
	if cap(part) < minPooled {
		part = append(make([]byte, 0, minPooled), part...)
	}
	stop := context.AfterFunc(t.conn.ctx, released)
	pool := &notifyingPool{freed: func() {
		stop()
		released()
	}}
	runtime.AddCleanup(pool, func(freed func()) { freed() }, pool.freed)
	return mem.NewBuffer(&part, pool)
}

// notifyingPool is a pool for a single buffer. It calls freed when gRPC returns the buffer.
type notifyingPool struct {
	mem.NopBufferPool
	freed func()
}

func (p *notifyingPool) Put(*[]byte) { p.freed() }

// passThrough is the codec of grpcTransport. It leaves messages encoded.
type passThrough struct{}

func (passThrough) Name() string { return "proto" }

func (passThrough) Marshal(v any) (mem.BufferSlice, error) { return v.(mem.BufferSlice), nil }

// Unmarshal is never called, because requests are read through a messageReader.
func (passThrough) Unmarshal(mem.BufferSlice, any) error { return errors.ErrUnsupported }
