package etcd_test

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

func TestStreamsAndConnectionsAreLimitedPerKeyspace(t *testing.T) {
	t.Parallel()
	ctx, c := t.Context(), etcdtest.Start(t, etcdtest.Options{TLS: true, Server: func(c *etcd.Config) {
		c.Limits = etcd.Limits{KeyspaceStreams: 1, KeyspaceRequests: 1, KeyspaceConnections: 1}
	}})
	c.Create("other")
	dial := func(name string) *grpc.ClientConn { return dialAs(c, c.ClientTLS(tenantOf(name)), etcdtest.Domain) }
	greedy, other := dial("default"), dial("other")
	sure(idleStream(ctx, greedy))
	wantError(t, errOf(idleStream(ctx, greedy)), rpctypes.ErrGRPCRequestTooManyRequests)
	refusals := make(chan error, 2)
	for range 2 { // requests whose message never comes
		request := sure(greedy.NewStream(ctx, &grpc.StreamDesc{}, pb.KV_Put_FullMethodName))
		go func() { refusals <- request.RecvMsg(&pb.PutResponse{}) }()
	}
	wantError(t, <-refusals, rpctypes.ErrGRPCRequestTooManyRequests)
	second := dial("default")
	wantCode(t, tryPut(ctx, second, "k", "v"), codes.Unavailable, "")

	sure(idleStream(ctx, other))
	wantError(t, tryPut(ctx, other, "k", "v"), nil)

	wantError(t, greedy.Close(), nil)
	comesTo(t, nil, func() error { second.ResetConnectBackoff(); return tryPut(ctx, second, "k", "v") })
	comesTo(t, nil, func() error { return errOf(idleStream(ctx, second)) })
}

func TestUnreadAnswersStopOnlyTheirKeyspace(t *testing.T) {
	t.Parallel()
	c := etcdtest.Start(t, etcdtest.Options{Server: func(c *etcd.Config) {
		c.Limits.KeyspaceBytes, c.ElectionTimeout = 2<<20, 100*time.Millisecond
	}})
	c.Create("other")
	conn := c.Dial(1, "default")
	fillMiB(t, conn, 2)
	for _, relief := range []string{"read", "cancel", "close"} {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		slow := c.Dial(1, "default", grpc.WithStaticStreamWindowSize(64<<10))
		request := sure(slow.NewStream(ctx, &grpc.StreamDesc{}, pb.KV_Range_FullMethodName))
		wantError(t, request.SendMsg(everyKey()), nil)
		sure(request.Header())
		switch relief {
		case "read":
			wantError(t, tryPut(ctx, conn, "k", "v"), rpctypes.ErrGRPCRequestTooManyRequests)
			wantError(t, tryPut(ctx, c.Dial(1, "other"), "k", "v"), nil)
			wantError(t, request.RecvMsg(&pb.RangeResponse{}), nil)
		case "cancel":
			cancel()
		case "close":
			wantError(t, slow.Close(), nil)
		}
		comesTo(t, nil, func() error { return tryPut(t.Context(), conn, "k", "v") })
	}
}

func TestAHangingClientLeavesRoomInItsKeyspace(t *testing.T) {
	t.Parallel()
	const requests = 32
	ctx, c := t.Context(), etcdtest.Start(t, etcdtest.Options{Server: func(c *etcd.Config) {
		c.Limits = etcd.Limits{KeyspaceStreams: 2, KeyspaceRequests: requests, KeyspaceBytes: 4 << 20}
	}})
	hanging, other := c.Dial(1, "default"), c.Dial(1, "default")
	sure(idleStream(ctx, hanging))
	refusals := make(chan error, requests+1)
	for range cap(refusals) { // requests whose message never comes
		request := sure(hanging.NewStream(ctx, &grpc.StreamDesc{}, pb.KV_Put_FullMethodName))
		go func() { refusals <- request.RecvMsg(&pb.PutResponse{}) }()
	}
	wantError(t, <-refusals, rpctypes.ErrGRPCRequestTooManyRequests)
	wantError(t, tryPut(ctx, other, "k", "v"), nil)
	wantError(t, errOf(idleStream(ctx, hanging)), rpctypes.ErrGRPCRequestTooManyRequests)
	sure(idleStream(ctx, other))
}

func TestAFullNodeServesModestKeyspaces(t *testing.T) {
	t.Parallel()
	c := etcdtest.Start(t, etcdtest.Options{Server: func(c *etcd.Config) { c.Limits = etcd.Limits{Calls: 4, KeyspaceStreams: 64} }})
	open := func(name string) error {
		c.Create(name)
		return errOf(idleStream(t.Context(), c.Dial(1, name)))
	}
	wantError(t, open("greedy"), nil)
	wantError(t, open("greedy"), nil)
	wantError(t, open("greedy"), rpctypes.ErrGRPCRequestTooManyRequests)
	wantError(t, open("a"), nil)
	wantError(t, open("b"), nil)
	wantError(t, open("c"), rpctypes.ErrGRPCRequestTooManyRequests)
	wantError(t, c.Node(1).Host.Admin().DeleteKeyspace(t.Context(), "greedy"), nil)
	comesTo(t, nil, func() error { return open("c") })
}

func TestWritesOfAKeyspaceTakeTurns(t *testing.T) {
	t.Parallel()
	var first atomic.Bool
	holding, release := make(chan struct{}), make(chan struct{})
	ctx, c := t.Context(), etcdtest.Start(t, etcdtest.Options{Server: func(c *etcd.Config) {
		c.Limits.KeyspaceWrites = 1
		c.Wrote = func(time.Time, error) { // keeps the first write in its turn
			if first.CompareAndSwap(false, true) {
				close(holding)
				<-release
			}
		}
	}})
	resume := sync.OnceFunc(func() { close(release) })
	defer resume()
	c.Create("other")
	conn, done := c.Dial(1, "default"), make(chan error, 2)
	go func() { done <- tryPut(ctx, conn, "first", "v") }()
	<-holding
	go func() { done <- tryPut(ctx, conn, "patient", "v") }()

	short, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
	defer cancel()
	wantCode(t, tryPut(short, conn, "impatient", "v"), codes.DeadlineExceeded, "")
	if n := sure(pb.NewKVClient(conn).Range(ctx, everyKey())).Count; n != 1 {
		t.Errorf("%d keys were written in one turn", n)
	}
	sure(pb.NewLeaseClient(conn).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 60}))
	wantError(t, tryPut(ctx, c.Dial(1, "other"), "k", "v"), nil)

	resume()
	wantError(t, errors.Join(<-done, <-done), nil)
}
