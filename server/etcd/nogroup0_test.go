//go:build integration

package etcd_test

import (
	"net/http"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"flotilla"
	"flotilla/epoch"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/inside"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

// Three of six nodes start again, and group 0 has no majority among them. Two have a replica of the
// keyspace. One of those, and the node that only forwards, have missed an epoch and a revocation.
func TestKeyspacesAreServedWithoutGroup0(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := testenv.Context(t, time.Hour)
		c := etcdtest.Simulate(t, etcdtest.Options{
			Nodes: 6, TLS: true, Server: func(c *etcd.Config) { c.Passwords = true },
			// so that minutes cost little
			Host: func(c *flotilla.Config) { c.Heartbeat, c.ElectionTimeout = time.Second, 5*time.Second },
		})
		c.Create("a")
		entry, _ := c.Node(c.Leader("a")).Host.View().FindGroup(c.Create("a"))
		upToDate, late, forwarder := entry.Voters[0], entry.Voters[1], flotilla.NodeID(6)
		if slices.Contains(entry.Voters, forwarder) {
			t.Fatalf("the learner of group 0 is among the keyspace's voters %v", entry.Voters)
		}

		eventuallyEquals(t, nil, func() error { return tryPut(ctx, c.Dial(late, "a"), "k", "v") })
		missed, host, leaked := c.Node(late).Host.Epoch(), c.Node(upToDate).Host, c.ClientTLS(pki.AllRights())
		c.Kill(late)
		c.Kill(forwarder)
		for _, to := range []flotilla.NodeID{entry.Voters[2], upToDate} {
			eventuallyEquals(t, nil, func() error { return host.Admin().TransferLeader(ctx, 0, to) })
		}

		eventuallyEquals(t, nil, func() error {
			return inside.Admin(host).Revoke(ctx, certauth.RevocationOf(leaked.Certificates[0].Leaf))
		})
		for id := range flotilla.NodeID(7) {
			if c.Node(id) != nil {
				c.Kill(id)
			}
		}

		survivors := []flotilla.NodeID{upToDate, late, forwarder}
		for _, id := range survivors {
			c.Restart(id)
		}

		for _, id := range survivors {
			wantError(t, c.Node(id).Host.WaitReady(ctx), nil)
			if now := c.Node(id).Host.Epoch(); now != host.Epoch() || now <= missed {
				t.Fatalf("node %d is ready at epoch %d; the cluster went from %d to %d", id, now, missed, host.Epoch())
			}
			wantCode(
				t,
				tryPut(ctx, c.Dial(id, "a", etcdtest.WithTLS(leaked)), "k", "v"),
				codes.Unauthenticated,
				"was revoked",
			)
		}

		conn := c.Dial(forwarder, "a")
		mustValue(pb.NewLeaseClient(conn).LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: 1, TTL: 3600}))
		renewals := mustValue(idleStream(ctx, conn))
		watch := mustValue(pb.NewWatchClient(conn).Watch(ctx))
		wantError(
			t,
			watch.Send(&pb.WatchRequest{
				RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("k")}},
			}),
			nil,
		)
		mustValue(watch.Recv())

		// The last leader may have announced an epoch that nobody has applied.
		c.Node(forwarder).Server.SetEpochCheck(func() error {
			return &epoch.BehindError{Applied: host.Epoch(), Observed: host.Epoch() + 1}
		})
		time.Sleep(certauth.DefaultLimit + time.Second)
		wantError(t, sendKeepAlive(renewals), nil)
		for _, id := range survivors {
			wantError(t, tryPut(ctx, c.Dial(id, "a"), "k", "v"), nil)
			events := mustValue(watch.Recv()).Events
			health := mustValue(healthpb.NewHealthClient(c.Dial(id, "a")).Check(ctx, &healthpb.HealthCheckRequest{}))
			probe := mustValue(c.HTTPClient(c.AnonymousTLS()).Get(c.URL(id) + "/readyz"))
			wantError(t, probe.Body.Close(), nil)
			frozen := c.Node(id).Host.Health().Frozen
			if len(events) != 1 || health.Status != healthpb.HealthCheckResponse_SERVING ||
				probe.StatusCode != http.StatusOK || !frozen {
				t.Errorf("node %d: events %v, health %v, /readyz %s, frozen %v",
					id, events, health, probe.Status, frozen)
			}
		}

		// The bound stays for a node that is alone. When group 0 is back, its log continues from
		// the snapshot.
		c.Node(forwarder).Server.SetEpochCheck(func() error { return nil })
		c.Kill(upToDate)
		c.Kill(late)
		time.Sleep(certauth.DefaultLimit + time.Minute/2)
		wantCode(t, tryPut(ctx, conn, "k", "v"), codes.Unavailable, "no contact with the cluster")
		for _, id := range entry.Voters {
			c.Restart(id)
		}

		eventuallyEquals(t, nil, func() error { return inside.Admin(c.Node(late).Host).SetKeyspaceOpen(ctx, "a", true) })
		eventuallyEquals(t, nil, func() error {
			return tryPut(ctx, c.Dial(forwarder, "a", etcdtest.WithTLS(c.AnonymousTLS())), "k", "v")
		})
	})
}

func TestARestartDoesNotRenewAGivenCutOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := testenv.Context(t, 10*time.Minute)
		c := etcdtest.Simulate(t, etcdtest.Options{
			Nodes:  5,
			Server: func(c *etcd.Config) { c.CutOffAfter = time.Hour },
		})
		id := c.Create("a")
		entry, _ := c.Node(c.Leader("a")).Host.View().FindGroup(id)
		put := func() error { return tryPut(ctx, c.Dial(entry.Voters[0], "a"), "k", "v") }
		for _, voter := range entry.Voters {
			eventuallyEquals(t, nil, func() error { return tryPut(ctx, c.Dial(voter, "a"), "k", "v") })
		}

		for i := range flotilla.NodeID(5) {
			c.Kill(i + 1)
		}
		c.Restart(entry.Voters[0])
		c.Restart(entry.Voters[1])
		wantError(t, c.Node(entry.Voters[0]).Host.WaitReady(ctx), nil)
		wantCode(t, put(), codes.Unavailable, "no contact with the cluster since its start")
		c.Restart(entry.Voters[2])
		eventuallyEquals(t, nil, put)
	})
}
