//go:build integration

package etcd_test

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"

	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
	"flotilla/server/etcd/etcdtest"
)

func TestWhatWaitsInGRPCCountsInTheBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const idle, window, value = 80 << 10, 64 << 10, 900 << 10
		c := etcdtest.Simulate(t, etcdtest.Options{})
		memory := c.Node(1).Keyspaces.Tenant(c.Create("default")).Memory
		wantUsed := func(minimum, maximum int64) {
			t.Helper()
			eventuallyEquals(t, nil, func() error {
				used := memory.Used()
				return equal(used, min(max(used, minimum), maximum))
			})
		}
		w := newWatchClient(t, c, 1)
		w.create(&pb.WatchCreateRequest{Key: []byte("k")})
		wantUsed(1, idle)

		// The client reads nothing, so the event stays in gRPC. Once the other stream has it, the
		// feed has released it.
		other := newWatchClient(t, c, 1)
		other.create(&pb.WatchCreateRequest{Key: []byte("k")})
		w.put("k", strings.Repeat("v", value))
		other.next()
		w.put("k", "small")
		other.next()
		other.cancelStream()
		wantUsed(value, value+idle+4<<10)

		// Now the server cannot send, so it stops reading requests, and gRPC buffers them.
		for range 3 {
			w.requestProgress()
		}
		wantUsed(value+idle/2+window, value+idle+window+4<<10)
		w.next()
		wantUsed(1, idle)
		w.cancelStream()
		wantUsed(0, 0)
	})
}

// If the server did not read on, gRPC would buffer what follows the request for as long as the
// call lasts.
func TestAStreamOfOneRequestTakesNoSecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{})
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		stream := mustValue(c.Dial(1, "default").NewStream(
			ctx, &grpc.StreamDesc{ClientStreams: true}, pb.KV_RangeStream_FullMethodName,
		))
		for range 2 {
			_ = stream.SendMsg(everyKey()) // RecvMsg has the error
		}
		if err := stream.RecvMsg(new(pb.RangeResponse)); status.Code(err) != codes.InvalidArgument {
			t.Errorf("got %v, want a refusal", err)
		}
	})
}

func TestKeepAlivesCountAndGoOnWithoutMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const burst = 200
		c := etcdtest.Simulate(t, etcdtest.Options{Memory: smallNode})
		id := c.Create("default")
		conn, memory := c.Dial(1, "default"), c.Node(1).Keyspaces.Tenant(id).Memory
		stream := mustValue(idleStream(t.Context(), conn))
		renew := func(n int, meanwhile func()) {
			for range n {
				wantError(t, stream.Send(&pb.LeaseKeepAliveRequest{ID: 1}), nil)
			}
			meanwhile()
			for range n {
				mustValue(stream.Recv())
			}
		}
		blocked, resume := blockMachine(c.Node(1), id)
		go func() { _ = tryPut(t.Context(), conn, "k", "v") }()
		<-blocked
		renew(burst, func() {
			defer resume()
			eventuallyEquals(t, nil, func() error { return equal(memory.Used() > burst*8<<10, true) })
		})
		eventuallyEquals(t, nil, func() error { return equal(memory.Used() < 60<<10, true) })
		for memory.Reservation().TryTake(256) == nil {
		}
		renew(5, func() {})
	})
}

func TestQueueOfAnObserverCountsInTheBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const value = 500 << 10
		c := etcdtest.Simulate(t, etcdtest.Options{})
		memory := c.Node(1).Keyspaces.Tenant(c.Create("default")).Memory
		writer := newWatchClient(t, c, 1)
		conn := c.Dial(1, "default", grpc.WithStaticStreamWindowSize(64<<10))
		writer.put("a/1", "")
		stream := mustValue(conn.NewStream(
			t.Context(), &grpc.StreamDesc{ServerStreams: true}, "/v3electionpb.Election/Observe",
		))
		request := new(emptypb.Empty) // a LeaderRequest
		request.ProtoReflect().SetUnknown(mvccwire.AppendBytes(nil, etcdfield.LeaderRequestName, []byte("a")))
		wantError(t, stream.SendMsg(request), nil)
		wantError(t, stream.RecvMsg(new(emptypb.Empty)), nil)
		for range 2 { // the client reads no more, so one stays in gRPC, and the other waits for it
			writer.put("a/1", strings.Repeat("v", value))
		}

		eventuallyEquals(t, nil, func() error {
			used := memory.Used()
			return equal(used, min(max(used, 3*value), 3*value+200<<10))
		})
	})
}

// Committed commands of other keyspaces can take the node beyond its budget for a moment.
func TestStreamSurvivesWhileANeighbourExceedsTheBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Memory: smallNode})
		c.Create("default")
		overdraft := c.Node(1).Keyspaces.Tenant(c.Create("neighbour")).Memory.Reservation()
		stream := mustValue(idleStream(t.Context(), c.Dial(1, "default")))
		overdraft.Count(smallNode)
		wantError(t, stream.Send(&pb.LeaseKeepAliveRequest{ID: 1}), nil)
		time.AfterFunc(200*time.Millisecond, overdraft.Close)
		_, err := stream.Recv()
		wantError(t, err, nil)
	})
}
