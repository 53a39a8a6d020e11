//go:build integration

package link_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"flotilla/internal/testutil/simtcp"
	"flotilla/server/link"
)

const (
	// slowRate is 320 kbit/s, at which a value of largeBytes takes largeTime.
	slowRate   = 40_000
	largeBytes = 1_000_000
	largeTime  = largeBytes / slowRate * time.Second
)

var largeValue = strings.Repeat("v", largeBytes)

func (w *testCluster) slowDown() {
	for _, p := range w.proxies {
		simtcp.Limit(p.listener, slowRate)
	}
}

// awaitUntroubled waits until the copy has a revision, and requires that the link reports no
// problem meanwhile.
func (w *testCluster) awaitUntroubled(limit time.Duration, revision int64) {
	w.t.Helper()
	w.within(limit, "the revision arrives", func() bool {
		r := w.report()
		if len(r.Troubles) > 0 {
			w.t.Fatalf("at revision %d of %d: %v", r.Revision, revision, r.Troubles)
		}
		return r.Revision >= revision
	})
}

// wantCrossed requires that the source has sent little more than so many large values.
func (w *testCluster) wantCrossed(values int64) {
	w.t.Helper()
	if got := w.proxies[0].received.Load(); got > values*largeBytes+largeBytes/5 {
		w.t.Errorf("the source has sent %d bytes for %d large values", got, values)
	}
}

func TestFirstCopyCrossesASlowPath(t *testing.T) {
	simulate(t, 1, func(t *testing.T, w *testCluster) {
		for i := range 3 {
			w.put(fmt.Sprint(i), largeValue)
		}
		w.slowDown()
		ctx, cancel := context.WithTimeout(t.Context(), 4*largeTime)
		defer cancel()
		w.ok(w.links().Follow(ctx, "copy", link.Options{Endpoints: w.endpoints()}))
		// The first watch repeats the last values, to check the source's history.
		last := w.put("after", "1")
		w.awaitUntroubled(3*largeTime, last)
		w.awaitHealthy()
		w.wantCrossed(5)
	})
}

func TestLargeValuesCrossASlowPathOnce(t *testing.T) {
	for _, values := range []int64{1, 4} {
		t.Run(fmt.Sprint(values), func(t *testing.T) {
			simulate(t, 1, func(t *testing.T, w *testCluster) {
				w.follow(link.Options{})
				w.awaitHealthy()
				w.slowDown()
				w.proxies[0].received.Store(0)
				var last int64
				for range values {
					last = w.put("k", largeValue)
				}
				w.awaitUntroubled(time.Duration(values)*largeTime+3*time.Second, last)
				w.awaitHealthy()
				w.wantCrossed(values)
			})
		})
	}
}

func TestSourceThatSendsALargeValueIsNotLost(t *testing.T) {
	simulate(t, 1, func(t *testing.T, w *testCluster) {
		w.follow(link.Options{})
		w.awaitHealthy()
		w.slowDown()
		w.put("k", largeValue)
		// Only the link's own connection shows that the source runs.
		w.ok(nil, w.proxies[0].listener.Close())
		w.wantSwitch(link.SwitchOptions{SourceLost: true, Quiet: -1}, "source")
	})
}

func TestLinkOutlastsALargeForwardedWriteOnASlowPath(t *testing.T) {
	simulate(t, 1, func(t *testing.T, w *testCluster) {
		w.follow(link.Options{Forward: true})
		w.awaitHealthy()
		w.slowDown()
		ctx, cancel := context.WithTimeout(t.Context(), 4*largeTime)
		defer cancel()
		// Like etcd, a keyspace gives a request 7 s, whatever the caller's deadline. The error must
		// leave the outcome open.
		_, err := w.copy.Put(ctx, &pb.PutRequest{Key: []byte("k"), Value: []byte(largeValue)})
		if !errors.Is(err, rpctypes.ErrGRPCTimeout) {
			t.Errorf("the large write: %v", err)
		}
		time.Sleep(2 * largeTime)
		w.awaitHealthy()
		w.ok(w.copy.Put(ctx, &pb.PutRequest{Key: []byte("small")}))
	})
}

func TestStalledConnectionIsReplaced(t *testing.T) {
	simulate(t, 1, func(t *testing.T, w *testCluster) {
		w.follow(link.Options{})
		w.awaitHealthy()
		simtcp.Stall(w.proxies[0].listener)
		last := w.put("k", "1")
		w.within(10*time.Second, "the revision arrives", func() bool { return w.report().Revision == last })
		w.awaitHealthy()
	})
}
