//go:build integration

package keyspaces_test

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/inside"
	"flotilla/server/etcd/etcdtest"
)

func TestWhatWouldStopAKeyspaceStaysOutOfItsLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var free atomic.Int64
		free.Store(1 << 40)
		c := etcdtest.Simulate(t, etcdtest.Options{FreeSpace: func(string) (int64, error) { return free.Load(), nil }})
		c.Create("a")
		kv, leases := pb.NewKVClient(c.Dial(1, "a")), pb.NewLeaseClient(c.Dial(1, "a"))
		succeeds := func(_ any, err error) {
			t.Helper()
			must(t, err)
		}
		wantLeasesAfter := func(headroom int64, wait time.Duration, want int) {
			t.Helper()
			free.Store(headroom)
			time.Sleep(wait)
			left, err := leases.LeaseLeases(t.Context(), &pb.LeaseLeasesRequest{})
			if err != nil || len(left.Leases) != want {
				t.Fatalf("with %d MiB free, the leases are %v, %v; want %d", headroom>>20, left, err, want)
			}
		}
		for id := range int64(2) {
			succeeds(leases.LeaseGrant(t.Context(), &pb.LeaseGrantRequest{ID: 1 + id, TTL: 5}))
		}

		for n := range 40 {
			succeeds(kv.Put(t.Context(), &pb.PutRequest{Key: fmt.Appendf(nil, "%02d%30000s", n, ""), Lease: 1}))
		}
		wantLeasesAfter(60<<20, 7*time.Second, 2) // the log has no space for an expiry
		if err := inside.Admin(c.Node(1).Host).SetKeyspaceQuota(t.Context(), "a", 1<<30); err == nil {
			t.Error("a quota went to a full log")
		}

		// the file has none for that of the lease with the keys
		wantLeasesAfter(68<<20, 2*time.Second, 1)
		_, err := kv.DeleteRange(t.Context(), &pb.DeleteRangeRequest{Key: []byte{0}, RangeEnd: []byte{0}})
		if err == nil || !strings.Contains(err.Error(), "delete a smaller range") {
			t.Errorf("deleting all keys: %v", err)
		}
		succeeds(kv.DeleteRange(t.Context(), &pb.DeleteRangeRequest{Key: []byte{0}, RangeEnd: []byte("05")}))
		wantLeasesAfter(1<<30, 2*time.Second, 0)
	})
}
