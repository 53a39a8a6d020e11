package etcd_test

import (
	"context"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla/server/etcd/etcdtest"
)

func TestWhatWaitsInGRPCCountsInTheBudget(t *testing.T) {
	t.Parallel()
	const idle, window, value = 80 << 10, 64 << 10, 900 << 10
	c := etcdtest.Start(t, etcdtest.Options{})
	memory := c.Node(1).Keyspaces.Tenant(c.Create("default")).Memory
	holds := func(least, most int64) {
		t.Helper()
		comesTo(t, nil, func() error { used := memory.Used(); return equal(used, min(max(used, least), most)) })
	}
	w := newWatchClient(t, c, 1)
	w.create(&pb.WatchCreateRequest{Key: []byte("k")})
	holds(1, idle)

	// The client reads nothing, so the event stays in gRPC. Once the other stream has it, the feed has let go of it.
	other := newWatchClient(t, c, 1)
	other.create(&pb.WatchCreateRequest{Key: []byte("k")})
	w.put("k", strings.Repeat("v", value))
	other.next()
	w.put("k", "small")
	other.next()
	other.leave()
	holds(value, value+idle+4<<10)

	// Now the server cannot send, so it stops reading requests, and gRPC buffers them.
	for range 3 {
		w.requestProgress()
	}
	holds(value+idle/2+window, value+idle+window+4<<10)
	w.next()
	holds(1, idle)
	w.leave()
	holds(0, 0)
}

// If the server did not read on, gRPC would buffer what follows the request for as long as the call lasts.
func TestACallOfOneMessageTakesNoSecond(t *testing.T) {
	t.Parallel()
	c := etcdtest.Start(t, etcdtest.Options{})
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	stream := sure(c.Dial(1, "default").NewStream(ctx, &grpc.StreamDesc{ClientStreams: true}, pb.KV_Range_FullMethodName))
	for range 2 {
		_ = stream.SendMsg(everyKey()) // RecvMsg has the error
	}
	if err := stream.RecvMsg(new(pb.RangeResponse)); status.Code(err) != codes.InvalidArgument {
		t.Errorf("got %v, want a refusal", err)
	}
}
