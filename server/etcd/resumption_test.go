//go:build integration

package etcd_test

import (
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla/server/etcd/etcdtest"
)

// awaitResumption reads a stream without events until it ends, and returns the revisions of its
// progress notifications.
func awaitResumption(t *testing.T, stream pb.Watch_WatchClient) (heard []int64) {
	t.Helper()
	for {
		r, err := stream.Recv()
		if err != nil {
			wantError(t, equal(status.Code(err), codes.Unavailable), nil)
			return heard
		}
		if len(r.Events) > 0 || r.Canceled {
			t.Fatalf("a quiet watch gets %v", r)
		}
		heard = append(heard, r.Header.Revision)
	}
}

// etcd's Go client resumes a watch that has heard nothing at the revision of its creation.
func TestAResumedWatchGetsNoEventFromBeforeItBegan(t *testing.T) {
	for _, reason := range []string{"move", "stop"} {
		t.Run(reason, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, c := t.Context(), etcdtest.Simulate(t, etcdtest.Options{TLS: true})
				conn := c.Dial(1, "default", etcdtest.WithTLS(renewedOnce(t, c, time.Now().Add(time.Second))))
				put := func(key string) int64 {
					return mustValue(pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: []byte(key)})).Header.Revision
				}
				put("k")
				afterItsKey := watchFrom(ctx, conn, 0)
				latest := put("other")
				afterAnotherKey := watchFrom(ctx, conn, 0)

				if reason == "stop" {
					must(t, c.Node(1).Server.Close(ctx))
				}
				if heard := awaitResumption(t, afterItsKey); len(heard) != 1 || heard[0] != latest {
					t.Errorf("the watch that began after a put of its key has heard of %v, want %d", heard, latest)
				}
				if heard := awaitResumption(t, afterAnotherKey); heard != nil {
					t.Errorf("the other watch needs no notification, and has heard of %v", heard)
				}
			})
		})
	}
}

func TestAWatchMovesAlthoughACallHoldsItsConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, c := t.Context(), etcdtest.Simulate(t, etcdtest.Options{TLS: true})
		began := time.Now()
		conn := c.Dial(1, "default", etcdtest.WithTLS(renewedOnce(t, c, began.Add(time.Second))))
		writer := c.Dial(1, "default")
		compact := func() (latest int64) {
			kv := pb.NewKVClient(writer)
			for range 3 {
				latest = mustValue(kv.Put(ctx, &pb.PutRequest{Key: []byte("other")})).Header.Revision
			}
			mustValue(kv.Compact(ctx, &pb.CompactionRequest{Revision: latest}))
			return latest
		}
		// The message of this call never comes, so it lasts until the certificate ends.
		mustValue(conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true}, pb.KV_Put_FullMethodName))
		stream := watchFrom(ctx, conn, 0)
		compacted := compact()

		heard := awaitResumption(t, stream)
		if took := time.Since(began); len(heard) != 1 || heard[0] != compacted || took > 32*time.Second {
			t.Fatalf("the stream has ended after %v, and has heard of %v, want %d", took, heard, compacted)
		}
		resumed := watchFrom(ctx, conn, compacted+1)
		compact()
		time.Sleep(20 * time.Second) // The first certificate has ended.
		must(t, tryPut(ctx, writer, "k", "v"))
		if r := mustValue(resumed.Recv()); len(r.Events) != 1 {
			t.Errorf("the resumed watch gets %v", r)
		}
	})
}
