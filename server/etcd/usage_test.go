//go:build integration

package etcd_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"

	"flotilla"
	"flotilla/mvcc"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

func TestStreamsAndConnectionsAreLimitedPerKeyspace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		c := etcdtest.Simulate(t, etcdtest.Options{TLS: true, Server: func(c *etcd.Config) {
			c.Limits = etcd.Limits{KeyspaceStreams: 1, KeyspaceRequests: 1, KeyspaceConnections: 1}
		}})
		c.Create("other")
		dial := func(name string) *grpc.ClientConn { return dialAs(c, c.ClientTLS(tenantOf(name)), etcdtest.Domain) }
		greedy, other := dial("default"), dial("other")
		mustValue(idleStream(ctx, greedy))
		wantError(t, errOf(idleStream(ctx, greedy)), errBusy)
		refusals := make(chan error, 2)
		for range 2 { // requests whose message never comes
			request := mustValue(greedy.NewStream(ctx, &grpc.StreamDesc{}, pb.KV_Put_FullMethodName))
			go func() { refusals <- request.RecvMsg(&pb.PutResponse{}) }()
		}

		wantError(t, <-refusals, rpctypes.ErrGRPCRequestTooManyRequests)
		second := dial("default")
		wantCode(t, tryPut(ctx, second, "k", "v"), codes.Unavailable, "")

		mustValue(idleStream(ctx, other))
		wantError(t, tryPut(ctx, other, "k", "v"), nil)

		wantError(t, greedy.Close(), nil)
		eventuallyEquals(t, nil, func() error {
			second.ResetConnectBackoff()
			return tryPut(ctx, second, "k", "v")
		})
		eventuallyEquals(t, nil, func() error { return errOf(idleStream(ctx, second)) })
	})
}

func TestUnreadAnswersStopOnlyTheirKeyspace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Server: func(c *etcd.Config) {
			c.Limits.KeyspaceBytes, c.ElectionTimeout = 2<<20, 100*time.Millisecond
		}})
		c.Create("other")
		conn := c.Dial(1, "default")
		fillMiB(t, conn, 2)
		for _, release := range []string{"read", "cancel", "close"} {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			list := func(conn *grpc.ClientConn) error {
				return errOf(pb.NewKVClient(conn).Range(t.Context(), everyKey()))
			}
			var requests []grpc.ClientStream
			var slow []*grpc.ClientConn
			for i := range 5 { // each counts as a quarter of the keyspace's limit at most
				if i == 1 {
					wantError(t, list(slow[0]), nil)
				}
				slow = append(slow, c.Dial(1, "default", grpc.WithStaticStreamWindowSize(64<<10)))
				requests = append(requests, unreadList(ctx, slow[i]))
			}

			switch release {
			case "read":
				wantError(t, list(conn), errBusy)
				wantError(
					t,
					errors.Join(tryPut(ctx, conn, "k", "v"), tryPut(ctx, slow[0], "k", "v"), list(c.Dial(1, "other"))),
					nil,
				)
				for _, request := range requests {
					wantError(t, request.RecvMsg(&pb.RangeResponse{}), nil)
				}
			case "cancel":
				cancel()
			case "close":
				for _, conn := range slow {
					wantError(t, conn.Close(), nil)
				}
			}
			eventuallyEquals(t, nil, func() error { return equal(c.Node(1).Server.InFlight(), 0) })
			wantError(t, list(conn), nil)
		}
	})
}

// unreadList asks for all keys, and returns once the server has begun to answer.
func unreadList(ctx context.Context, conn *grpc.ClientConn) grpc.ClientStream {
	request := mustValue(conn.NewStream(ctx, &grpc.StreamDesc{}, pb.KV_Range_FullMethodName))
	mustValue(0, request.SendMsg(everyKey()))
	mustValue(request.Header())
	return request
}

func TestAHangingClientLeavesCapacityInItsKeyspace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const requests = 32
		ctx := t.Context()
		c := etcdtest.Simulate(t, etcdtest.Options{Server: func(c *etcd.Config) {
			c.Limits = etcd.Limits{KeyspaceStreams: 2, KeyspaceRequests: requests, KeyspaceBytes: 4 << 20}
		}})
		hanging, other := c.Dial(1, "default"), c.Dial(1, "default")
		mustValue(idleStream(ctx, hanging))
		refusals := make(chan error, requests+1)
		for range cap(refusals) { // requests whose message never comes
			request := mustValue(hanging.NewStream(ctx, &grpc.StreamDesc{}, pb.KV_Put_FullMethodName))
			go func() { refusals <- request.RecvMsg(&pb.PutResponse{}) }()
		}
		wantError(t, <-refusals, rpctypes.ErrGRPCRequestTooManyRequests)
		wantError(t, tryPut(ctx, other, "k", "v"), nil)
		wantError(t, errOf(idleStream(ctx, hanging)), errBusy)
		mustValue(idleStream(ctx, other))
	})
}

func TestAFullNodeServesLightlyUsedKeyspaces(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{
			Server: func(c *etcd.Config) { c.Limits = etcd.Limits{Calls: 4, KeyspaceStreams: 64} },
		})
		open := func(name string) error {
			c.Create(name)
			return errOf(idleStream(t.Context(), c.Dial(1, name)))
		}
		wantError(t, open("greedy"), nil)
		wantError(t, open("greedy"), nil)
		wantError(t, open("greedy"), errBusy)
		wantError(t, open("a"), nil)
		wantError(t, open("b"), nil)
		wantError(t, open("c"), errBusy)
		wantError(t, c.Node(1).Host.Admin().DeleteKeyspace(t.Context(), "greedy"), nil)
		eventuallyEquals(t, nil, func() error { return open("c") })
	})
}

func oneWriteAtATime(c *etcd.Config) { c.Limits.KeyspaceWrites = 1 }

// blockMachine stops a keyspace's machine at its next write. It closes blocked then, and continues
// after resume.
func blockMachine(n *etcdtest.Node, id flotilla.GroupID) (blocked chan struct{}, resume func()) {
	blocked, release := make(chan struct{}), make(chan struct{})
	block := sync.OnceFunc(func() {
		close(blocked)
		<-release
	})
	n.Keyspaces.Store().Observe(mvcc.Observer{Advanced: func(g flotilla.GroupID, _ int64) {
		if g == id {
			block()
		}
	}})
	return blocked, sync.OnceFunc(func() { close(release) })
}

func TestWritesOfAKeyspaceWaitForASlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		c := etcdtest.Simulate(t, etcdtest.Options{Server: oneWriteAtATime})
		id := c.Create("busy")
		conn := c.Dial(1, "busy")
		other := c.Dial(1, "default")
		done := make(chan error, 4)
		wantError(t, tryPut(ctx, conn, "warm", "v"), nil)
		blocked, resume := blockMachine(c.Node(1), id)
		defer resume()

		first, leave := context.WithCancel(ctx)
		defer leave()
		go func() { done <- tryPut(first, conn, "first", "v") }()
		select {
		case <-blocked:
		case err := <-done:
			t.Fatalf("the first write ended early: %v", err)
		}

		leave() // its write continues, and keeps the slot
		wantCode(t, <-done, codes.Canceled, "")

		commit := func() flotilla.Index {
			r, _ := c.Node(1).Host.Replica(id)
			return r.Commit
		}
		before := commit()
		short, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
		defer cancel()
		if err := tryPut(short, conn, "impatient", "v"); err == nil || commit() != before {
			t.Fatalf("a write without a slot took the log from %d to %d: %v", before, commit(), err)
		}

		wantError(t, tryPut(ctx, other, "k", "v"), nil)
		for i, unqueued := range []func() error{
			func() error { return errOf(pb.NewLeaseClient(conn).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 60})) },
			func() error { return errOf(pb.NewKVClient(conn).Compact(ctx, &pb.CompactionRequest{Revision: 2})) },
			func() error { // these messages have the fields of Unlock's
				return conn.Invoke(
					ctx,
					"/v3lockpb.Lock/Unlock",
					&pb.DeleteRangeRequest{Key: []byte("lock")},
					&pb.DeleteRangeResponse{},
				)
			},
		} {
			go func() { done <- unqueued() }()
			eventuallyEquals(t, nil, func() error { return equal(commit(), before+flotilla.Index(i+1)) })
		}
		go func() { done <- tryPut(ctx, conn, "patient", "v") }()
		resume()
		wantError(t, errors.Join(<-done, <-done, <-done, <-done), nil)
	})
}

func TestWriteHoldsNoSlotWhileItWaitsForALeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 3, Server: func(c *etcd.Config) {
			oneWriteAtATime(c)
			c.ElectionTimeout = 200 * time.Millisecond
		}})
		conn := c.Dial(1, "default")
		eventuallyEquals(t, nil, func() error { return tryPut(t.Context(), conn, "k", "v") })
		c.Kill(2)
		c.Kill(3)
		id, _ := c.Node(1).Host.View().Keyspace("default")
		eventuallyEquals(t, nil, func() error {
			r, _ := c.Node(1).Host.Replica(id)
			return equal(r.Leader, 0)
		})
		ctx := metadata.AppendToOutgoingContext(
			t.Context(), rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader,
		)
		// A late message of the dead nodes can still make a leader known. A put has an unknown
		// outcome then, which is right too.
		eventuallyEquals(t, rpctypes.ErrGRPCNoLeader, func() error { return tryPut(ctx, conn, "k", "v") })
		// one after the other, their waits would outlast a request's timeout
		done := make(chan error, 20)
		for range cap(done) {
			go func() { done <- tryPut(ctx, conn, "k", "v") }()
		}
		for range cap(done) {
			wantError(t, <-done, rpctypes.ErrGRPCNoLeader)
		}
	})
}
