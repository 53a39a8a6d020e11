//go:build integration

package etcd_test

import (
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/testutil/testenv"
	"flotilla/server/etcd/etcdtest"
)

// These tests follow the advice of docs/reference/known-gaps.md, which names each in its entry.
// Each also shows its fault, so it fails once that is mended and the entry is to go.

func TestAWatchThatIsCompactedInItsMoveGoesOnAfterARead(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		ctx, c := t.Context(), etcdtest.Simulate(t, etcdtest.Options{TLS: true})
		conn := c.Dial(1, "default", etcdtest.WithTLS(renewedOnce(t, c, time.Now().Add(time.Second))))
		writer := c.Dial(1, "default")
		compact := func() {
			kv := pb.NewKVClient(writer)
			var latest int64
			for range 3 {
				latest = mustValue(kv.Put(ctx, &pb.PutRequest{Key: []byte("other")})).Header.Revision
			}
			mustValue(kv.Compact(ctx, &pb.CompactionRequest{Revision: latest}))
		}
		stream := watchFrom(ctx, conn, 0)
		compact()

		// This progress notification shows that the move has begun.
		heard := mustValue(stream.Recv()).Header.Revision
		compact()
		for r, err := stream.Recv(); err == nil; r, err = stream.Recv() {
			heard = r.Header.Revision
		}
		must(t, tryPut(ctx, writer, "k", "between the watches"))
		if r := mustValue(watchFrom(ctx, conn, heard+1).Recv()); !r.Canceled || r.CompactRevision == 0 {
			t.Fatalf("the resumed watch gets %v, want its end as compacted", r)
		}

		read := mustValue(pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte("k")}))
		wantError(t, equal(string(read.Kvs[0].Value), "between the watches"), nil)
		must(t, tryPut(ctx, writer, "k", "after the read"))
		r := mustValue(watchFrom(ctx, conn, read.Header.Revision+1).Recv())
		if len(r.Events) != 1 || string(r.Events[0].Kv.Value) != "after the read" {
			t.Errorf("the new watch gets %v", r)
		}
	})
}
