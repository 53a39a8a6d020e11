//go:build integration

package etcd_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"flotilla/server/etcd/etcdtest"
)

// findingText returns the text of a node's finding about its keyspaces, or "".
func findingText(n *etcdtest.Node, code string) string {
	for _, f := range n.Keyspaces.Findings() {
		if f.Code == code {
			return f.Text
		}
	}
	return ""
}

// watchUntilRefused opens streams with one idle watch each, and returns the refusal.
func watchUntilRefused(ctx context.Context, conn *grpc.ClientConn) string {
	create := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("idle")}}
	for {
		stream := mustValue(pb.NewWatchClient(conn).Watch(ctx))
		_ = stream.Send(&pb.WatchRequest{RequestUnion: create}) // Recv has the error
		if r, err := stream.Recv(); err != nil {
			return err.Error()
		} else if r.Canceled {
			return r.CancelReason
		}
	}
}

func TestIdleWatchersStopNoPutAndAreReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Memory: smallNode})
		ctx, leave := context.WithCancel(t.Context())
		defer leave()
		for i := range 8 {
			name, want, code := fmt.Sprint("w", i), "is full", "memory_full"
			c.Create(name)
			if i == 0 {
				want, code = "keyspace's share", "memory_share"
			}
			if got := watchUntilRefused(ctx, c.Dial(1, name)); !strings.Contains(got, want) {
				t.Errorf("%s is refused with %q, want %q", name, got, want)
			}
			if got := findingText(c.Node(1), code); !strings.Contains(got, "w0") {
				t.Errorf("the finding %s is %q, want the largest holder", code, got)
			}
		}

		c.Create("quiet")
		for _, name := range []string{"quiet", "w0"} {
			conn := c.Dial(1, name)
			wantError(t, tryPut(ctx, conn, "k", strings.Repeat("v", 256<<10)), nil)
			wantError(t, errOf(idleStream(ctx, conn)), nil)
		}

		registry, values := prometheus.NewPedanticRegistry(), map[string]float64{}
		registry.MustRegister(c.Node(1).Keyspaces.Collector())
		for _, family := range mustValue(registry.Gather()) {
			for _, m := range family.Metric {
				name := []string{family.GetName()}
				for _, label := range m.Label {
					name = append(name, label.GetValue())
				}
				values[strings.Join(name, " ")] = m.Gauge.GetValue()
			}
		}
		if values["flotilla_memory_budget_full"] != 1 || values["flotilla_keyspace_memory_bytes w0"] < 16<<20 {
			t.Errorf("the metrics are %v", values)
		}
		leave()
		eventuallyEquals(t, nil, func() error { return equal(findingText(c.Node(1), "memory_full"), "") })
	})
}

func TestLeasesBeyondTheirMemoryAreKeptAndExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const leases, ttl = 2100, 30 // the node has memory for about 1,600 of one keyspace
		cluster := etcdtest.Simulate(t, etcdtest.Options{Memory: 8 << 20})
		c := newLeaseClient(t, cluster, 1)
		for id := range int64(leases) {
			c.grant(id+1, ttl)
		}

		mustValue(c.Put(t.Context(), &pb.PutRequest{Key: []byte("k"), Lease: leases}))
		wantError(t, cluster.Node(1).Keyspaces.Store().Lookup(cluster.Create("default")).Flush(), nil)
		cluster.Kill(1)
		cluster.Restart(1)
		c = newLeaseClient(t, cluster, 1)
		count := func() int { return len(mustValue(c.LeaseLeases(t.Context(), &pb.LeaseLeasesRequest{})).Leases) }
		time.Sleep(ttl / 2 * time.Second)
		if left := c.awaitTTL(leases, ttl-5); left < 5 || count() != leases {
			t.Fatalf("there are %d leases, and the last has %d s left", count(), left)
		}

		if got := findingText(cluster.Node(1), "leases_overflow"); !strings.HasSuffix(got, " of default") {
			t.Errorf("the finding is %q", got)
		}
		registry := prometheus.NewPedanticRegistry()
		registry.MustRegister(cluster.Node(1).Keyspaces.Collector())
		isNamed := false
		for _, f := range mustValue(registry.Gather()) {
			isNamed = isNamed || (f.GetName() == "flotilla_keyspace_leases_overflow" && f.Metric[0].Label[0].GetValue() == "default")
		}
		if !isNamed {
			t.Error("no metric names the keyspace")
		}
		stream := mustValue(c.LeaseKeepAlive(t.Context()))
		wantError(t, stream.Send(&pb.LeaseKeepAliveRequest{ID: leases}), nil)
		mustValue(stream.Recv())
		time.Sleep((ttl - 1) * time.Second)
		if count() != 1 {
			t.Fatalf("%d leases are left, want only the renewed one", count())
		}
		c.awaitKeys(0)
		wantError(t, equal(findingText(cluster.Node(1), "leases_overflow"), ""), nil)
	})
}
