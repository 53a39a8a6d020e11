//go:build integration

package link_test

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/catalog"
	"flotilla/internal/format/linkwire"
	"flotilla/server/link"
	"flotilla/server/link/source"
)

func (w *testCluster) comparison(o link.CompareOptions) link.Comparison {
	w.t.Helper()
	c, err := w.links().Compare(w.t.Context(), w.id(), o)
	w.ok(c, err)
	return c
}

// putNumbered writes the keys from k0000 up to n, with each keys in one revision. The key numbered
// odd is called k0499+ instead.
func (w *testCluster) putNumbered(to etcdClient, n, each, odd int) {
	txn := &pb.TxnRequest{}
	for i := range n {
		put := &pb.PutRequest{Key: fmt.Appendf(nil, "k%04d", i)}
		if i == odd {
			put.Key = []byte("k0499+")
		}
		txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
		if len(txn.Success) == each {
			w.ok(to.Txn(w.t.Context(), txn))
			txn = &pb.TxnRequest{}
		}
	}
}

// followFromTwin makes a copy of another keyspace, which fill has written, follow the source. The
// last revisions of both are equal, so that the stream notices nothing.
func (w *testCluster) followFromTwin(fill func(twin etcdClient)) {
	ctx := w.t.Context()
	w.Create("twin")
	twin := w.client(1, "twin")
	fill(twin)
	w.putNumbered(twin, 65, 1, -1)
	w.putNumbered(w.source, 65, 1, -1)
	c, err := source.New(
		source.Config{
			Endpoints: []string{"twin.etcd.test"},
			Dial: func(ctx context.Context, _ string) (net.Conn, error) {
				return w.DialTCP(ctx, w.Node(1).Addr)
			},
		},
	)
	w.ok(c, err)
	defer c.Close()

	snapshot, err := c.Snapshot(ctx)
	w.ok(snapshot, err)
	defer snapshot.Close()
	status, err := w.source.Status(ctx, &pb.StatusRequest{})
	w.ok(status, err)
	w.ok(w.Node(1).Keyspaces.Lifecycle().ImportLinked(
		ctx,
		"copy",
		snapshot,
		0,
		linkwire.Source{Endpoints: w.endpoints()},
		status.Header.ClusterId,
		catalog.Provenance{},
	))
}

func TestCompareFindsAKeyBetweenTwoPagesAndBlocksTheSwitch(t *testing.T) {
	simulate(t, 1, func(t *testing.T, w *testCluster) {
		w.putNumbered(w.source, 600, 100, 599)
		w.followFromTwin(func(twin etcdClient) { w.putNumbered(twin, 600, 100, -1) })
		w.wantSwitch(link.SwitchOptions{Quiet: -1, DryRun: true}, "compare")
		if l := w.report().Link; l.State != linkwire.Following {
			t.Fatalf("after a dry run, the link is %+v", l)
		}
		for range 2 { // the second time, the link has diverged
			d := w.comparison(link.CompareOptions{}).Difference
			if d == nil || d.Kind != "missing" || string(d.Key) != "k0499+" {
				t.Fatalf("got %+v", d)
			}
		}
		_, _, err := w.Node(1).Keyspaces.ChangeLink(t.Context(), w.id(), 0, linkwire.Change{
			Step:    linkwire.Begin,
			Attempt: 1,
		})
		l := w.report().Link
		if err == nil || l.State != linkwire.Diverged || strings.Contains(l.Reason, "k0499") {
			t.Errorf("after a switch, the link is %+v", l)
		}
	})
}

func TestCompareFindsAnotherHistoryByItsHash(t *testing.T) {
	simulate(t, 1, func(t *testing.T, w *testCluster) {
		w.put("k0000", "overwritten later")
		w.followFromTwin(func(twin etcdClient) { w.putNumbered(twin, 1, 1, -1) })
		for i, want := range []string{"", "hash", "diverged"} {
			d := cmp.Or(w.comparison(link.CompareOptions{Hash: i == 1}).Difference, &link.Difference{})
			if d.Kind != want {
				t.Errorf("got %+v, want %q", d, want)
			}
		}
	})
}

func TestCompareDoesNotMistakeARaceForADifference(t *testing.T) {
	simulate(t, 1, func(t *testing.T, w *testCluster) {
		ctx := t.Context()
		w.putNumbered(w.source, 4000, 100, -1)
		w.ok(w.source.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: 1, TTL: 100}))
		w.follow(link.Options{})
		w.comparison(link.CompareOptions{})
		// No poll has seen these yet.
		w.ok(w.source.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: 1}))
		w.ok(w.source.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: 1, TTL: 200}))
		w.ok(w.source.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: -2, TTL: 200}))
		w.ok(w.source.RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: "reader"}))
		var c link.Comparison
		done := make(chan error, 1)
		go func() {
			var err error
			c, err = w.links().Compare(ctx, w.id(), link.CompareOptions{Hash: true})
			done <- err
		}()
		for w.report().ComparedKeys == 0 && len(done) == 0 {
			time.Sleep(50 * time.Microsecond)
		}

		compacted, last := w.put("k3999", "a"), w.put("k3999", "b")
		w.ok(w.source.Compact(ctx, &pb.CompactionRequest{Revision: compacted}))
		w.ok(nil, <-done)
		if c.Difference != nil || c.Revision != last || c.Keys != 4000 || c.Leases != 2 || c.Roles != 1 ||
			!c.Hashed || len(c.Notes) != 1 {
			t.Errorf("got %+v, want no difference at revision %d", c, last)
		}
		if l, err := w.copy.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: 1}); l.GetGrantedTTL() != 200 {
			t.Errorf("the lease that was granted again is %v, %v", l, err)
		}

		w.ok(w.source.Compact(ctx, &pb.CompactionRequest{Revision: last}))
		if c := w.comparison(link.CompareOptions{Hash: true}); c.Difference != nil || c.Hashed || len(c.Notes) != 1 {
			t.Errorf("at the compact revision: %+v", c)
		}

		w.setProxies(hang)
		_, err := w.links().Compare(ctx, w.id(), link.CompareOptions{})
		if l := w.report().Link; err == nil || l.State != linkwire.Following || l.Compared != last {
			t.Errorf("without a source: %v; the link is %+v", err, l)
		}
	})
}
