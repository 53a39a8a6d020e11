package etcd

import (
	"context"
	"runtime"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
)

const (
	// streamWorkers keep their grown stacks between requests. If all are busy, a request gets a new goroutine.
	// More do not help: they take turns, so the collector shrinks their stacks between requests.
	streamWorkers = 128
	// Fixed windows spare the pings with which gRPC measures the link. It widens a stream's window for a message that is being read.
	streamWindow = 64 << 10
	connWindow   = 4 << 20
	// maxHeaderBytes leaves room for tokens and tracing.
	maxHeaderBytes = 16 << 10
	// A client that is silent for pingAfter is pinged, and cut off after pingTimeout. It may itself ping every minPingPause.
	pingAfter    = time.Minute
	pingTimeout  = 20 * time.Second
	minPingPause = time.Second
	// minTrackedBytes is the size from which a part of an answer counts until it is written. Smaller ones cost less than their stream.
	minTrackedBytes = 4 << 10
)

func (s *Server) newGRPC() *grpc.Server {
	limits := s.cfg.Limits
	return grpc.NewServer(
		grpc.UnknownServiceHandler(s.serveGRPC), grpc.ForceServerCodecV2(passThrough{}),
		grpc.NumStreamWorkers(streamWorkers), grpc.StaticStreamWindowSize(streamWindow), grpc.StaticConnWindowSize(connWindow),
		grpc.MaxRecvMsgSize(s.cfg.messageBytes()), grpc.MaxHeaderListSize(maxHeaderBytes), grpc.ConnectionTimeout(greetingTimeout),
		grpc.MaxConcurrentStreams(uint32(limits.KeyspaceRequests+limits.KeyspaceStreams+1)), // one more, to be refused instead of queued
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: pingAfter, Timeout: pingTimeout}),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: minPingPause, PermitWithoutStream: true}),
	)
}

// serveGRPC serves every method. Unlike a generated handler it can refuse a request before reading it.
func (s *Server) serveGRPC(_ any, stream grpc.ServerStream) error {
	ctx := stream.Context()
	name, _ := grpc.Method(ctx)
	m := s.methods[name]
	if m == nil {
		return status.Errorf(codes.Unimplemented, "unknown method %.200q", name)
	}
	from, _ := peer.FromContext(ctx)
	t := &grpcTransport{stream: stream, conn: from.LocalAddr.(connAddr).conn}
	c := &call{
		ctx: ctx, server: s, conn: t.conn, transport: t, authority: incoming(ctx, ":authority"),
		needsLeader: incoming(ctx, rpctypes.MetadataRequireLeaderKey) == rpctypes.MetadataHasLeader,
	}
	return c.serve(m)
}

func incoming(ctx context.Context, key string) string {
	if values := metadata.ValueFromIncomingContext(ctx, key); len(values) > 0 {
		return values[0]
	}
	return ""
}

// grpcTransport is the transport of one gRPC stream.
type grpcTransport struct {
	stream grpc.ServerStream
	conn   *conn
}

func (t *grpcTransport) recv() (message []byte, err error) {
	err = t.stream.RecvMsg(&message)
	return message, err
}

func (t *grpcTransport) send(message encoded, unread account) error {
	parts := make(mem.BufferSlice, len(message))
	for i, part := range message {
		if unread == (account{}) || len(part) < minTrackedBytes {
			parts[i] = mem.SliceBuffer(part)
		} else {
			parts[i] = t.track(part, unread)
		}
	}
	return t.stream.SendMsg(parts)
}

// track counts part in unread for as long as gRPC holds it: SendMsg only queues it.
// If a connection or stream breaks, gRPC may drop a buffer without freeing it.
func (t *grpcTransport) track(part []byte, unread account) mem.Buffer {
	size := len(part)
	unread.add(size)
	release := sync.OnceFunc(func() { unread.add(-size) })
	stop := context.AfterFunc(t.conn.life, release)
	pool := &onFree{freed: func() { stop(); release() }}
	runtime.AddCleanup(pool, func(freed func()) { freed() }, pool.freed)
	return mem.NewBuffer(&part, pool)
}

// onFree is the pool of a single buffer.
type onFree struct {
	mem.NopBufferPool
	freed func()
}

func (p *onFree) Put(*[]byte) { p.freed() }

// passThrough is the codec of grpcTransport. It leaves messages encoded.
type passThrough struct{}

func (passThrough) Name() string { return "proto" }

func (passThrough) Marshal(v any) (mem.BufferSlice, error) { return v.(mem.BufferSlice), nil }

func (passThrough) Unmarshal(data mem.BufferSlice, v any) error {
	*v.(*[]byte) = data.Materialize()
	return nil
}
