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

	"flotilla/internal/testutil/testenv"
	"flotilla/server/etcd/etcdtest"
)

func TestAUnaryCallIsAnsweredBeforeTheClientEndsItsStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{})
		ctx := testenv.Context(t, 30*time.Second)
		stream := mustValue(c.Dial(1, "default").NewStream(
			ctx, &grpc.StreamDesc{ClientStreams: true}, pb.KV_Range_FullMethodName,
		))
		wantError(t, stream.SendMsg(everyKey()), nil)
		wantError(t, stream.RecvMsg(new(pb.RangeResponse)), nil)
	})
}

func TestCompressedRequestsCountByTheirWholeSize(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, c := t.Context(), etcdtest.Simulate(t, etcdtest.Options{Memory: smallNode})
		conn := c.Dial(1, "default", grpc.WithDefaultCallOptions(grpc.UseCompressor("gzip")))
		value := strings.Repeat("v", 1<<20)
		wantError(t, tryPut(ctx, conn, "k", value), nil)
		if got := mustValue(pb.NewKVClient(conn).Range(ctx, everyKey())); string(got.Kvs[0].Value) != value {
			t.Errorf("read %d bytes", len(got.Kvs[0].Value))
		}

		mustValue(idleStream(ctx, conn))
		wantCode(t, tryPut(ctx, conn, "k", strings.Repeat(value, 3)), codes.ResourceExhausted, "after decompression")

		memory := c.Node(1).Keyspaces.Tenant(c.Create("default")).Memory
		for memory.Reservation().TryTake(1<<20) == nil {
		}
		short, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
		defer cancel()
		if _, err := pb.NewKVClient(conn).Range(short, &pb.RangeRequest{Key: []byte(value)}); err == nil {
			t.Error("a request of 1 MiB was read without memory for it")
		}
	})
}
