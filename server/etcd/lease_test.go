package etcd_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/state"
	"flotilla/internal/inside"
	"flotilla/internal/testutil/poll"
	"flotilla/internal/testutil/testenv"
	"flotilla/internal/util/syncutil"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

// leaseClient is a client of one node.
type leaseClient struct {
	pb.LeaseClient
	pb.KVClient
	t   *testing.T
	url string
	web *http.Client
}

func newLeaseClient(t *testing.T, c *etcdtest.Cluster, node flotilla.NodeID) leaseClient {
	conn := c.Dial(node, etcd.DefaultKeyspace)
	return leaseClient{pb.NewLeaseClient(conn), pb.NewKVClient(conn), t, c.URL(node), c.HTTPClient(nil)}
}

// until repeats try while it is not done or the keyspace is unavailable.
func (c leaseClient) until(what string, try func() (done bool, err error)) {
	c.t.Helper()
	var done bool
	var err error
	poll.Every(10*time.Millisecond).For(2*time.Minute).Wait(c.t.Context(), func() bool {
		done, err = try()
		if err != nil {
			return status.Code(err) != codes.Unavailable
		}
		return done
	})
	if !done || err != nil {
		c.t.Fatalf("waiting for %s: %v", what, err)
	}
}

func (c leaseClient) grant(id, ttl int64) {
	c.t.Helper()
	c.until("a grant", func() (bool, error) {
		_, err := c.LeaseGrant(c.t.Context(), &pb.LeaseGrantRequest{ID: id, TTL: ttl})
		if !errors.Is(err, rpctypes.ErrGRPCLeaseExist) {
			return true, err
		}
		return true, nil
	})
}

// awaitTTL waits until a lease has at most so many seconds left, and returns how many.
func (c leaseClient) awaitTTL(id, maxSeconds int64) (left int64) {
	c.t.Helper()
	c.until("a lease to age", func() (bool, error) {
		r, err := c.LeaseTimeToLive(c.t.Context(), &pb.LeaseTimeToLiveRequest{ID: id})
		left = r.GetTTL()
		return left <= maxSeconds, err
	})
	return left
}

// awaitKeys waits until the keyspace has n keys.
func (c leaseClient) awaitKeys(n int64) {
	c.t.Helper()
	c.until("a count of keys", func() (bool, error) {
		r, err := c.Range(c.t.Context(), &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, CountOnly: true})
		return r.GetCount() == n, err
	})
}

func TestLeaseBoundsAndRevoke(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newLeaseClient(t, etcdtest.Simulate(t, etcdtest.Options{}), 1)
		ctx := t.Context()
		const longest = 9_000_000_000
		if r, err := c.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: -5}); err != nil || r.TTL != 2 || r.ID <= 0 {
			t.Errorf("a grant below the least TTL: %v, %v", r, err)
		}
		if _, err := c.LeaseGrant(
			ctx,
			&pb.LeaseGrantRequest{TTL: longest + 1},
		); !errors.Is(err, rpctypes.ErrGRPCLeaseTTLTooLarge) {
			t.Errorf("a grant above the longest TTL: %v", err)
		}

		c.grant(-7, longest)
		_, err := c.Put(ctx, &pb.PutRequest{Key: []byte("k"), Lease: -7})
		must(t, err)
		r, err := c.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: -7, Keys: true})
		if err != nil || r.GrantedTTL != longest || r.TTL < longest-3600 || len(r.Keys) != 1 || r.Header.Revision != 2 {
			t.Errorf("time to live: %v, %v", r, err)
		}

		for _, want := range []error{nil, rpctypes.ErrGRPCLeaseNotFound} {
			if _, err := c.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: -7}); !errors.Is(err, want) {
				t.Errorf("revoke: %v, want %v", err, want)
			}
		}
		c.awaitKeys(0)
		c.awaitTTL(-7, -1)
	})
}

func TestKeepAlivesAreAnsweredInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		few := func(cfg *etcd.Config) { cfg.Limits.KeyspaceRequests = 50 }
		c := newLeaseClient(t, etcdtest.Simulate(t, etcdtest.Options{Server: few}), 1)
		const n = 1000
		ttls := map[int64]int64{3: 1000, 500: 2000, n - 1: 3000}
		for id, ttl := range ttls {
			c.grant(id, ttl)
		}

		stream, err := c.LeaseKeepAlive(t.Context())
		must(t, err)
		go func() {
			for id := range int64(n) {
				_ = stream.Send(&pb.LeaseKeepAliveRequest{ID: id}) // Recv reports the error
			}
			_ = stream.CloseSend()
		}()
		for id := range int64(n) {
			if r, err := stream.Recv(); err != nil || r.ID != id || r.TTL != ttls[id] {
				t.Fatalf("keep-alive %d: %v, %v", id, r, err)
			}
		}
		if _, err := stream.Recv(); !errors.Is(err, io.EOF) {
			t.Errorf("the stream ends with %v", err)
		}
	})
}

func TestManyLeasesExpireAfterARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := etcdtest.Simulate(t, etcdtest.Options{})
		c := newLeaseClient(t, cluster, 1)
		c.grant(1, 3600)
		var grants errgroup.Group
		for range 300 {
			grants.Go(func() error {
				_, err := c.LeaseGrant(t.Context(), &pb.LeaseGrantRequest{TTL: 2})
				return err
			})
		}

		must(t, grants.Wait())
		// After a snapshot no grant is applied again, so the leases must come from the file.
		_, err := cluster.Node(1).Host.Group(cluster.Create(etcd.DefaultKeyspace)).Snapshot(t.Context())
		must(t, err)
		cluster.Kill(1)
		cluster.Restart(1)
		c = newLeaseClient(t, cluster, 1)
		c.until("only the long lease", func() (bool, error) {
			r, err := c.LeaseLeases(t.Context(), &pb.LeaseLeasesRequest{})
			return len(r.GetLeases()) == 1 && r.Leases[0].ID == 1, err
		})
	})
}

func TestLeasesGoOnUnderANewLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := etcdtest.Simulate(t, etcdtest.Options{Nodes: 3})
		old := cluster.Leader(etcd.DefaultKeyspace)
		survivors := []leaseClient{newLeaseClient(t, cluster, old%3+1), newLeaseClient(t, cluster, (old+1)%3+1)}
		const short, long = 1, 2
		survivors[0].grant(long, 3600)
		grantedAt := time.Now()
		survivors[0].grant(short, 2)
		cluster.Kill(old)
		survivors[0].awaitTTL(short, -1)
		if time.Since(grantedAt) < 2*time.Second {
			t.Errorf("a lease of 2s is gone after %v", time.Since(grantedAt))
		}

		for _, c := range survivors {
			if left := c.awaitTTL(long, 3598); left < 3000 {
				t.Errorf("a lease of an hour has %d s left", left)
			}
		}
	})
}

func TestImportedLeasesTakeTheirKeysAlong(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n = 300
		var stream bytes.Buffer
		w := state.NewWriter(&stream, state.Head{Revision: n + 1, Compacted: -1, Stamp: 1})
		var errs []error
		for id := int64(1); id <= n; id++ {
			errs = append(errs, w.Lease(state.Lease{ID: id, TTL: 1, Stamp: 1}))
		}

		for id := range int64(n) { // the first key has no lease
			kv := mvccwire.KeyValue{
				Key:            fmt.Append(nil, id),
				CreateRevision: id + 2,
				ModRevision:    id + 2,
				Version:        1,
				Lease:          id,
			}
			errs = append(errs, w.Record(state.Record{Revision: kv.ModRevision, KV: kv.Append(nil)}))
		}

		errs = append(errs, w.Close())
		cluster := etcdtest.Simulate(t, etcdtest.Options{})
		_, err := inside.Admin(cluster.Node(1).Host).ImportKeyspaceOf(t.Context(), "moved", catalog.Provenance{}, &stream)
		err = errors.Join(append(errs, err)...)
		must(t, err)
		leaseClient{KVClient: pb.NewKVClient(cluster.Dial(1, "moved")), t: t}.awaitKeys(1)
	})
}

func BenchmarkKeepAlivesOnOneStream(b *testing.B) {
	c := etcdtest.Start(b, etcdtest.Options{Nodes: 3})
	leases := pb.NewLeaseClient(c.Dial(c.Leader("default")%3+1, "default"))
	id, stream := mustValue(leases.LeaseGrant(
		b.Context(),
		&pb.LeaseGrantRequest{TTL: 3600},
	)).ID, mustValue(leases.LeaseKeepAlive(b.Context()))
	go func() {
		for stream.Send(&pb.LeaseKeepAliveRequest{ID: id}) == nil {
		}
	}()
	for b.Loop() {
		mustValue(stream.Recv())
	}
}

// Nobody can renew a lease while its keyspace awaits voters, so its time must not run.
func TestImportedLeasesWaitForVoters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var stream bytes.Buffer
		w := state.NewWriter(&stream, state.Head{Revision: 2, Compacted: -1, Stamp: 1})
		kv := mvccwire.KeyValue{
			Key:            []byte("k"),
			Value:          make([]byte, 6<<20),
			CreateRevision: 2,
			ModRevision:    2,
			Version:        1,
		}
		must(t, errors.Join(
			w.Lease(state.Lease{ID: 1, TTL: 1000, Stamp: 1}),
			w.Record(state.Record{Revision: 2, KV: kv.Append(nil)}),
			w.Close(),
		))
		stalled := true
		cluster := etcdtest.Simulate(t, etcdtest.Options{Nodes: 2, Host: func(cfg *flotilla.Config) {
			if stalled && cfg.NodeID == 2 {
				cfg.SnapshotRate = 64 << 10 // the transfer would take over a minute
			}
		}})
		host := cluster.Node(1).Host
		ctx, cancel := context.WithCancel(t.Context())
		var importing errgroup.Group
		defer importing.Wait()
		defer cancel()

		importing.Go(func() error {
			for id := flotilla.GroupID(0); id == 0 && syncutil.Sleep(ctx, 20*time.Millisecond) == nil; {
				imported, _ := inside.Admin(host).ImportKeyspaceOf(ctx, "moved", catalog.Provenance{}, bytes.NewReader(stream.Bytes()))
				id = imported.Group
			}
			return nil
		})
		leases := pb.NewLeaseClient(cluster.Dial(1, "moved"))
		left := func() (ttl int64) {
			retryUntilOK(t, func() error {
				r, err := leases.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: 1})
				ttl = r.GetTTL()
				return err
			})
			return ttl
		}
		left()
		_ = syncutil.Sleep(ctx, 1300*time.Millisecond)
		if ttl := left(); ttl < 999 {
			t.Errorf("%d s are left before a renewal is possible", ttl)
		}

		stalled = false
		cluster.Kill(2)
		cluster.Restart(2)
		retryUntilOK(t, func() error {
			if left() >= 999 {
				return errors.New("the time does not run")
			}
			return nil
		})
	})
}

// A leader that was deposed leaves its proposals unanswered.
func TestKeepAliveDoesNotWaitForASilentLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := etcdtest.Simulate(t, etcdtest.Options{
			Server: func(c *etcd.Config) { c.ElectionTimeout = 200 * time.Millisecond },
		})
		c, node := newLeaseClient(t, cluster, 1), cluster.Node(1)
		var replaced atomic.Bool
		node.Server.SetProposer(func(ctx context.Context, g *flotilla.Group, command []byte) (flotilla.Result, error) {
			if mvccwire.Op(command[0]) != mvccwire.OpLeaseRenew || replaced.Swap(true) {
				return node.Keyspaces.Propose(ctx, g, command)
			}
			if deadline, _ := ctx.Deadline(); time.Until(deadline) > 200*time.Millisecond {
				t.Errorf("the first try may take %v, which is more than an election timeout", time.Until(deadline))
			}
			<-ctx.Done()
			return flotilla.Result{}, &flotilla.Error{Code: flotilla.CodeUnknownOutcome}
		})
		c.grant(1, 3600)
		stream := mustValue(c.LeaseKeepAlive(t.Context()))
		wantError(t, stream.Send(&pb.LeaseKeepAliveRequest{ID: 1}), nil)
		if r, err := stream.Recv(); err != nil || r.TTL != 3600 {
			t.Fatalf("the keep-alive ends with %v, %v", r, err)
		}
	})
}

func TestRefusedExpiryIsTriedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := etcdtest.Simulate(t, etcdtest.Options{
			Server: func(c *etcd.Config) { c.ElectionTimeout = 500 * time.Millisecond },
		})
		c, ctx, host := newLeaseClient(t, cluster, 1), t.Context(), cluster.Node(1).Host
		applied := func() flotilla.Index {
			return mustValue(host.Group(cluster.Create("default")).Position(ctx)).Applied
		}
		alarm := func(action pb.AlarmRequest_AlarmAction) {
			mustValue(
				pb.NewMaintenanceClient(cluster.Dial(1, "default")).Alarm(
					ctx,
					&pb.AlarmRequest{Action: action, MemberID: 1, Alarm: pb.AlarmType_CORRUPT},
				),
			)
		}
		leases := func() int { return len(mustValue(c.LeaseLeases(ctx, &pb.LeaseLeasesRequest{})).Leases) }
		c.grant(7, 1)
		alarm(pb.AlarmRequest_ACTIVATE)
		before := applied()
		c.expectUnhealthy("ALARM CORRUPT")
		c.until("the refused expiry", func() (bool, error) { return applied() > before, nil })
		alarm(pb.AlarmRequest_DEACTIVATE)
		c.until("the lease to end", func() (bool, error) { return leases() == 0, nil })
	})
}

func (c leaseClient) expectUnhealthy(reason string) {
	c.t.Helper()
	response := mustValue(c.web.Do(mustValue(http.NewRequestWithContext(
		c.t.Context(), http.MethodGet, c.url+"/health", nil,
	))))
	defer response.Body.Close()
	if body := mustValue(io.ReadAll(response.Body)); !bytes.Contains(body, []byte(reason)) {
		c.t.Errorf("/health says %s, want %s", body, reason)
	}
}

// keepAlive renews a lease once, and returns its TTL.
func (c leaseClient) keepAlive(ctx context.Context, id int64) (int64, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := c.LeaseKeepAlive(ctx)
	if err != nil {
		return 0, err
	}
	_ = stream.Send(&pb.LeaseKeepAliveRequest{ID: id}) // Recv has the error
	r, err := stream.Recv()
	return r.GetTTL(), err
}

func TestShortLeaseIsRenewedWithoutTheLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := etcdtest.Simulate(t, etcdtest.Options{Nodes: 4})
		g, c := cluster.Create(etcd.DefaultKeyspace), newLeaseClient(t, cluster, 1)
		c.grant(1, 60)
		c.grant(2, 61)
		c.awaitTTL(1, 58)
		// writes reports how many entries a keep-alive at a node adds. One that a change of leader
		// has sent to the log is tried again.
		writes := func(node flotilla.NodeID, lease, ttl int64, want flotilla.Index) {
			t.Helper()
			c.until(
				fmt.Sprintf("a keep-alive of lease %d at node %d with %d entries", lease, node, want),
				func() (bool, error) {
					leader := cluster.Node(cluster.Leader(etcd.DefaultKeyspace)).Host
					before, _ := leader.Replica(g)
					got, err := newLeaseClient(t, cluster, node).keepAlive(t.Context(), lease)
					after, _ := leader.Replica(g)
					return got == ttl && after.CommitBound == before.CommitBound+want, err
				},
			)
		}
		// the leader, followers, and a node without a replica
		for node := flotilla.NodeID(1); node <= 4; node++ {
			writes(node, 1, 60, 0)
			writes(node, 2, 61, 1)
			writes(node, 3, 0, 0)
		}

		c.until("the lease to have its time again", func() (bool, error) {
			_, err := c.keepAlive(t.Context(), 1)
			return err == nil && c.awaitTTL(1, 60) >= 59, err
		})
	})
}

// The others may have a new leader, which counts the lease's time from its election and not from
// this keep-alive.
func TestLeaderWithoutAMajorityRenewsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := etcdtest.Simulate(t, etcdtest.Options{Nodes: 3})
		newLeaseClient(t, cluster, 1).grant(1, 60)
		leader := cluster.Leader(etcd.DefaultKeyspace)
		c := newLeaseClient(t, cluster, leader)
		c.awaitTTL(1, 60)
		cluster.Kill(leader%3 + 1)
		cluster.Kill((leader+1)%3 + 1)
		ctx := testenv.Context(t, time.Second)
		if ttl, err := c.keepAlive(ctx, 1); err == nil {
			t.Errorf("renewed for %d s", ttl)
		}
	})
}
