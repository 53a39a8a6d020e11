package etcd

import (
	"context"
	"fmt"
	"strconv"
	"testing"

	"flotilla/integration/etcd/rig"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/client/v3/leasing"
	"go.etcd.io/etcd/client/v3/mirror"
	"go.etcd.io/etcd/client/v3/ordering"
	electionpb "go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	lockpb "go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/health/grpc_health_v1"
)

func put(t *testing.T, kv clientv3.KV, key, value string) {
	t.Helper()
	_, err := kv.Put(testContext(t), key, value)
	must(t, err)
}

func wantValue(t *testing.T, kv clientv3.KV, key, want string, opts ...clientv3.OpOption) {
	t.Helper()
	got, err := kv.Get(testContext(t), key, opts...)
	must(t, err)
	if len(got.Kvs) != 1 || string(got.Kvs[0].Value) != want {
		t.Fatalf("%s holds %v, want %q", key, got.Kvs, want)
	}
}

func awaitKeys(t *testing.T, kv clientv3.KV, prefix string, want int64) {
	t.Helper()
	must(t, rig.Eventually(t.Context(), func(ctx context.Context) error { return hasKeys(ctx, kv, prefix, want) }))
}

func session(t *testing.T, client *clientv3.Client) *concurrency.Session {
	t.Helper()
	s, err := concurrency.NewSession(client, concurrency.WithTTL(600))
	must(t, err)
	return s
}

// TestClientPackages runs the packages that come with etcd's client.
func TestClientPackages(t *testing.T) {
	t.Parallel()
	c := startOne(t, subject)
	for name, test := range map[string]func(t *testing.T, a, b *clientv3.Client){
		"mutex":    testMutex,
		"election": testElection,
		"stm":      testSTM,
		"leasing":  testLeasing,
		"mirror":   testMirror,
		"sync":     testSync,
	} {
		t.Run(name, func(t *testing.T) {
			test(t, connect(t, rig.Default, c.Endpoints()...), connect(t, rig.Default, c.Endpoints()...))
		})
	}
}

// testMutex passes a lock from the client's recipe to the Lock service and back.
func testMutex(t *testing.T, a, b *clientv3.Client) {
	ctx, holder := testContext(t), session(t, b)
	mutex := concurrency.NewMutex(session(t, a), "mutex")
	must(t, mutex.Lock(ctx))
	var waiter errgroup.Group
	waiter.Go(func() error {
		_, err := lockpb.NewLockClient(b.ActiveConnection()).Lock(ctx, &lockpb.LockRequest{
			Name:  []byte("mutex"),
			Lease: int64(holder.Lease()),
		})
		if err != nil {
			return err
		}
		return hasKeys(ctx, b, "mutex/", 1)
	})
	awaitKeys(t, a, "mutex/", 2)
	must(t, mutex.Unlock(ctx))
	must(t, waiter.Wait())
	if err := mutex.TryLock(ctx); err != concurrency.ErrLocked {
		t.Fatalf("TryLock of a held lock: %v", err)
	}

	waiter.Go(func() error { return mutex.Lock(ctx) })
	awaitKeys(t, a, "mutex/", 2)
	must(t, holder.Close())
	must(t, waiter.Wait())
}

// testElection has a candidate of the Election service succeed one of the client's recipe.
// Observers of both kinds see it.
func testElection(t *testing.T, a, b *clientv3.Client) {
	ctx, name, lease := testContext(t), []byte("election"), int64(session(t, b).Lease())
	recipe := concurrency.NewElection(session(t, a), "election")
	service := electionpb.NewElectionClient(b.ActiveConnection())
	changes := recipe.Observe(ctx)
	stream, err := service.Observe(ctx, &electionpb.LeaderRequest{Name: name})
	must(t, err)
	observe := func(want string) {
		t.Helper()
		got, err := stream.Recv()
		must(t, err)
		if other := (<-changes).Kvs[0]; string(got.Kv.Value) != want || string(other.Value) != want {
			t.Fatalf("observed %v and %v, want %q", got.Kv, other, want)
		}
	}
	must(t, recipe.Campaign(ctx, "first"))
	observe("first")
	var secondCandidate errgroup.Group
	secondCandidate.Go(func() error {
		_, err := service.Campaign(ctx, &electionpb.CampaignRequest{Name: name, Lease: lease, Value: []byte("second")})
		return err
	})
	awaitKeys(t, a, "election/", 2)
	must(t, recipe.Proclaim(ctx, "still first"))
	observe("still first")
	must(t, recipe.Resign(ctx))
	must(t, secondCandidate.Wait())
	observe("second")
}

func testSTM(t *testing.T, a, b *clientv3.Client) {
	var adders errgroup.Group
	for i := range 20 {
		adders.Go(func() error {
			_, err := concurrency.NewSTM([]*clientv3.Client{a, b}[i%2], func(s concurrency.STM) error {
				n, err := strconv.Atoi("0" + s.Get("stm"))
				s.Put("stm", strconv.Itoa(n+1))
				return err
			}, concurrency.WithAbortContext(testContext(t)))
			return err
		})
	}
	must(t, adders.Wait())
	wantValue(t, a, "stm", "20")
}

// testLeasing has one client's writes take keys out of the other's cache.
func testLeasing(t *testing.T, a, b *clientv3.Client) {
	reader, closeReader, err := leasing.NewKV(a, "owners/")
	must(t, err)
	defer closeReader()
	writer, closeWriter, err := leasing.NewKV(b, "owners/")
	must(t, err)
	defer closeWriter()

	for _, key := range []string{"cached/1", "cached/2"} {
		put(t, writer, key, "old")
		wantValue(t, reader, key, "old")
	}

	must(t, hasKeys(testContext(t), a, "owners/", 2))
	put(t, writer, "cached/1", "new")
	wantValue(t, reader, "cached/1", "new")
	_, err = writer.Delete(testContext(t), "cached/", clientv3.WithPrefix())
	must(t, err)
	got, err := reader.Get(testContext(t), "cached/2")
	must(t, err)
	if len(got.Kvs) != 0 {
		t.Fatalf("a deleted key is still cached: %v", got.Kvs)
	}
}

// testMirror copies more than one page while a key changes.
func testMirror(t *testing.T, a, b *clientv3.Client) {
	ctx := testContext(t)
	for batch := range 21 {
		var ops []clientv3.Op
		for i := range 100 {
			ops = append(ops, clientv3.OpPut(fmt.Sprintf("mirror/%04d", batch*100+i), "old"))
		}
		_, err := a.Txn(ctx).Then(ops...).Commit()
		must(t, err)
	}

	syncer, copied := mirror.NewSyncer(b, "mirror/", 0), 0
	pages, errs := syncer.SyncBase(ctx)
	put(t, a, "mirror/2099", "new")
	for page := range pages {
		for _, kv := range page.Kvs {
			if string(kv.Key) != fmt.Sprintf("mirror/%04d", copied) || string(kv.Value) != "old" {
				t.Fatalf("pair %d is %v", copied, kv)
			}
			copied++
		}
	}

	must(t, <-errs)
	events := (<-syncer.SyncUpdates(ctx)).Events
	if copied != 2100 || len(events) != 1 || string(events[0].Kv.Value) != "new" {
		t.Fatalf("%d pairs, then %v", copied, events)
	}
}

// testSync replaces the client's endpoints by those of MemberList.
func testSync(t *testing.T, a, b *clientv3.Client) {
	must(t, a.Sync(testContext(t)))
	if got := a.Endpoints(); len(got) != 1 || got[0] != "http://"+b.Endpoints()[0] {
		t.Fatalf("endpoints %v, want %v", got, b.Endpoints())
	}
	put(t, a, "sync", "done")
}

// TestOrdering reads from three nodes in turn without the leader. Package ordering recognizes a
// stale answer by its header.
func TestOrdering(t *testing.T) {
	t.Parallel()
	c := start(t, rig.Options{Server: subject, Nodes: 3})
	client := connect(t, rig.Default, c.Endpoints()...)
	// asks again
	kv := ordering.NewKV(client.KV, func(clientv3.Op, clientv3.OpResponse, int64) error { return nil })
	for i := range 30 {
		key := fmt.Sprint("key/", i)
		must(t, rig.Eventually(t.Context(), func(ctx context.Context) error {
			_, err := kv.Txn(ctx).Then(clientv3.OpPut(key, "there")).Commit()
			return err
		}))
		wantValue(t, kv, key, "there", clientv3.WithSerializable())
	}

	must(t, rig.Eventually(t.Context(), func(ctx context.Context) error {
		members, err := client.MemberList(ctx)
		if err != nil {
			return err
		}

		ids := map[string]uint64{}
		for _, m := range members.Members {
			ids[fmt.Sprint(m.ClientURLs)] = m.ID
		}

		for _, addr := range c.Endpoints() {
			st, err := client.Status(ctx, addr)
			if err != nil ||
				st.Header.MemberId != ids["[http://"+addr+"]"] ||
				st.Header.ClusterId != members.Header.ClusterId {
				return fmt.Errorf("%s has the status %v (%v) among %v", addr, st, err, members)
			}
		}
		return nil
	}))
}

// TestServicesSameAsEtcd compares Lock, Election and health, with etcd's own messages.
func TestServicesSameAsEtcd(t *testing.T) { besideEachRelease(t, compareServices) }

func compareServices(t *testing.T, r release) {
	p, name := startPair(t, r), []byte("name")
	p.vagueCodes = true // etcd's Lock and Election lose the code of an inner error
	call[*grpc_health_v1.HealthCheckResponse](
		p, grpc_health_v1.Health_Check_FullMethodName, &grpc_health_v1.HealthCheckRequest{},
	)
	call[*pb.LeaseGrantResponse](p, pb.Lease_LeaseGrant_FullMethodName, &pb.LeaseGrantRequest{ID: 0xab, TTL: 3000})
	for _, lease := range []int64{0xab, 404} {
		call[*lockpb.LockResponse](p, lockpb.Lock_Lock_FullMethodName, &lockpb.LockRequest{Name: name, Lease: lease})
	}

	for _, key := range []string{"name/ab", "name/ab", ""} {
		call[*lockpb.UnlockResponse](p, lockpb.Lock_Unlock_FullMethodName, &lockpb.UnlockRequest{Key: []byte(key)})
	}
	var leader *electionpb.LeaderKey
	for i, lease := range []int64{404, 0xab} {
		won, _ := call[*electionpb.CampaignResponse](
			p,
			electionpb.Election_Campaign_FullMethodName,
			&electionpb.CampaignRequest{Name: name, Lease: lease, Value: []byte{byte(i)}},
		)
		leader = won.GetLeader()
	}

	former := &electionpb.LeaderKey{Name: name, Key: leader.Key, Rev: leader.Rev - 1, Lease: leader.Lease}
	for _, key := range []*electionpb.LeaderKey{nil, former, leader, leader} {
		call[*electionpb.ProclaimResponse](
			p,
			electionpb.Election_Proclaim_FullMethodName,
			&electionpb.ProclaimRequest{Leader: key, Value: []byte("news")},
		)
		call[*electionpb.LeaderResponse](
			p,
			electionpb.Election_Leader_FullMethodName,
			&electionpb.LeaderRequest{Name: name},
		)
		call[*electionpb.ResignResponse](
			p,
			electionpb.Election_Resign_FullMethodName,
			&electionpb.ResignRequest{Leader: key},
		)
	}

	for range 2 {
		compareBoth(
			p,
			"a repeated claim keeps its place",
			func(ctx context.Context, s *side) (*electionpb.LeaderKey, error) {
				won, err := electionpb.NewElectionClient(s.conn).Campaign(
					ctx,
					&electionpb.CampaignRequest{Name: name, Lease: 0xab},
				)
				// the revisions diverge here: only a keyspace writes the key again
				return won.GetLeader(), err
			},
		)
	}
}

func hasKeys(ctx context.Context, kv clientv3.KV, prefix string, want int64) error {
	got, err := kv.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
	if err == nil && got.Count != want {
		return fmt.Errorf("%d keys begin with %q, want %d", got.Count, prefix, want)
	}
	return err
}
