//go:build integration

package etcd_test

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"

	"flotilla"
	"flotilla/internal/testutil/admintest"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

// What was replaced is also suspended. A watcher that is told so gives up, so it must be told of
// the restore, whichever the node notices first.
func TestWatchersNeverSeeTheSuspensionOfWhatWasReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, c := t.Context(), etcdtest.Simulate(t, etcdtest.Options{})
		node, conn := c.Node(1), c.Dial(1, "a")
		id := c.Create("a")
		eventuallyEquals(t, nil, func() error { return tryPut(ctx, conn, "k", "v") })
		saved := savedState(t, node, id)
		for range 8 {
			watch := watchFrom(ctx, conn, 0)
			mustValue(node.Host.Admin().RestoreKeyspace(ctx, "a", bytes.NewReader(saved), replaceOptions))
			wantCode(t, errOf(watch.Recv()), codes.Unavailable, "restored")
		}
	})
}

// A request waits for the quorum of a keyspace, a restore replaces that keyspace, and the quorum
// returns. The old keyspace then has an answer, which may be older than a write to the new one.
func TestAWaitingReadIsNotAnsweredByAReplacedKeyspace(t *testing.T) {
	requestAcrossARestore(t, func(ctx context.Context, kv pb.KVClient) *pb.ResponseHeader {
		response, _ := kv.Range(ctx, &pb.RangeRequest{Key: []byte("k")})
		return response.GetHeader()
	})
}

// The old keyspace could not be retired, so it takes the write, which the new one then lacks.
func TestAWaitingWriteIsNotAcknowledgedByAReplacedKeyspace(t *testing.T) {
	requestAcrossARestore(t, func(ctx context.Context, kv pb.KVClient) *pb.ResponseHeader {
		response, _ := kv.Put(ctx, &pb.PutRequest{Key: []byte("k"), Value: []byte("lost")})
		return response.GetHeader()
	})
}

// requestAcrossARestore sends requests to a keyspace without a quorum while a restore replaces it,
// at a node with a replica and at one without. The quorum returns once the restore has ended. No
// request may then succeed at the old keyspace. request returns nil if it fails.
func requestAcrossARestore(t *testing.T, request func(context.Context, pb.KVClient) *pb.ResponseHeader) {
	synctest.Test(t, func(t *testing.T) {
		// With this, a request waits for long enough to outlast the restore and an election.
		patient := func(c *etcd.Config) { c.ElectionTimeout = 5 * time.Second }
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 3, Server: patient})
		ctx := testenv.Context(t, 2*time.Minute)
		id, conn := c.Create("a"), c.Dial(1, "a")
		eventuallyEquals(t, nil, func() error { return tryPut(ctx, conn, "k", "v") })
		saved := savedState(t, c.Node(1), id)
		old := request(ctx, pb.NewKVClient(conn)).ClusterId
		voters := shrinkToTwoVoters(ctx, t, c, "a", id)
		withoutReplica := 6 - voters[0] - voters[1]
		heal := c.Isolate(voters[1])
		admin := admintest.Of(c.Node(withoutReplica).Host)
		awaitAdministration(ctx, t, admin)

		var running sync.WaitGroup
		for _, node := range []flotilla.NodeID{voters[0], withoutReplica} {
			kv := pb.NewKVClient(c.Dial(node, "a"))
			hasHeard := func() bool { return c.Node(node).Host.View().NameOf(id) != "a" }
			running.Go(func() {
				for ; !hasHeard() && ctx.Err() == nil; time.Sleep(250 * time.Millisecond) {
					running.Go(func() {
						if request(ctx, kv).GetClusterId() == old {
							t.Errorf("node %d has heard of the restore, and answers for the old keyspace", node)
						}
					})
				}
			})
		}
		mustValue(admin.Lifecycle.Restore(ctx, "a", bytes.NewReader(saved), replaceOptions))
		heal()
		running.Wait()
	})
}

// shrinkToTwoVoters lowers the replication of a keyspace, so that it needs both of the returned
// nodes for a quorum.
func shrinkToTwoVoters(ctx context.Context, t *testing.T, c *etcdtest.Cluster, name string, id flotilla.GroupID) []flotilla.NodeID {
	t.Helper()
	host := c.Node(1).Host
	eventuallyEquals(t, nil, func() error {
		if g, _ := host.View().FindGroup(id); len(g.Voters) == 2 && g.Settled() {
			return nil
		}
		return fmt.Errorf("not yet on two nodes: %v", admintest.Of(host).SetKeyspace(ctx, name, "replication", "2"))
	})
	g, _ := host.View().FindGroup(id)
	return g.Voters
}

// awaitAdministration waits until admin works again after the loss of another node.
func awaitAdministration(ctx context.Context, t *testing.T, admin admintest.Admin) {
	t.Helper()
	eventuallyEquals(t, nil, func() error { return errOf(admin.Keyspaces(ctx)) })
	// A new leader of group 0 raises the epoch, and a node refuses administration until it has
	// applied that.
	time.Sleep(100 * time.Millisecond)
}

func TestPasswordsDoNotOpenAReplacedKeyspace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		c := etcdtest.Simulate(t, etcdtest.Options{TLS: true, Server: func(c *etcd.Config) { c.Passwords = true }})
		node := c.Node(1)
		old := c.Create("a")
		anonymous := c.Dial(1, "any", etcdtest.WithTLS(c.AnonymousTLS()))
		enableAuth(t, c, "a")
		before := mustValue(logIn(ctx, anonymous, "root@a", passwordOf("root")))
		mustValue(node.Host.Admin().RestoreKeyspace(
			ctx, "a", bytes.NewReader(savedState(t, node, old)), replaceOptions,
		))
		kept := fmt.Sprint("a-replaced-", old)
		token, err := logIn(ctx, anonymous, "root@"+kept, passwordOf("root"))
		if err == nil {
			err = tryPut(withToken(ctx, token), anonymous, "k", "v")
		}

		wantCode(t, err, codes.PermissionDenied, "suspended")
		wantError(t, tryPut(withToken(ctx, before), anonymous, "k", "v"), rpctypes.ErrGRPCInvalidAuthToken)
		wantError(
			t,
			tryPut(withToken(ctx, mustValue(logIn(ctx, anonymous, "root@a", passwordOf("root")))), anonymous, "k", "v"),
			nil,
		)
	})
}

// A login names its keyspace, so one connection can meet the same group under two names.
func TestAConnectionFollowsAGroupToItsNewName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, c := t.Context(), etcdtest.Simulate(t, etcdtest.Options{TLS: true})
		node, old, conn := c.Node(1), c.Create("a"), c.Dial(1, "any")
		enableAuth(t, c, "a")
		mustValue(logIn(ctx, conn, "root@a", passwordOf("root")))
		mustValue(node.Host.Admin().RestoreKeyspace(
			ctx, "a", bytes.NewReader(savedState(t, node, old)), replaceOptions,
		))
		kept := node.Host.View().NameOf(old)
		wantError(t, admintest.Of(node.Host).Lifecycle.SetSuspended(ctx, kept, false), nil)
		wantError(
			t,
			tryPut(withToken(ctx, mustValue(logIn(ctx, conn, "root@"+kept, passwordOf("root")))), conn, "k", "v"),
			nil,
		)
	})
}

func TestAKeyspaceWithoutAMajorityIsExportedAndRestored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 3})
		ctx := testenv.Context(t, time.Minute)
		id, conn := c.Create("a"), c.Dial(1, "a")
		eventuallyEquals(t, nil, func() error { return tryPut(ctx, conn, "k", "v") })
		voters := shrinkToTwoVoters(ctx, t, c, "a", id)
		survivor := voters[0]
		eventually(t, func() bool { return c.Node(survivor).Keyspaces.Store().Lookup(id).Summary().Revision > 1 })
		c.Kill(voters[1])
		admin := admintest.Of(c.Node(6 - survivor - voters[1]).Host)
		var file bytes.Buffer
		mustValue(admin.Lifecycle.ExportRemains(ctx, "a", &file))
		awaitAdministration(ctx, t, admin)
		restored := mustValue(admin.Lifecycle.Restore(ctx, "a", &file, flotilla.RestoreOptions{Replace: true}))
		if notes := strings.Join(restored.Notes, "\n"); !strings.Contains(notes, "may acknowledge writes") {
			t.Errorf("the notes: %s", notes)
		}

		conn = c.Dial(survivor, "a")
		wantValue(t, conn, "k", "v")
		eventuallyEquals(t, nil, func() error { return tryPut(ctx, conn, "k", "w") })
		// one of its three voters is down
		mustValue(admin.Lifecycle.Restore(
			ctx, "default", bytes.NewReader(savedState(t, c.Node(survivor), id)), replaceOptions,
		))
		wantValue(t, c.Dial(survivor, "default"), "k", "v")
	})
}

func TestACopyAtARevisionBringsEndedLeasesBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, c := t.Context(), etcdtest.Simulate(t, etcdtest.Options{})
		admin, conn := admintest.Of(c.Node(1).Host), c.Dial(1, "default")
		lease := mustValue(pb.NewLeaseClient(conn).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 1000})).ID
		then := mustValue(pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{
			Key:   []byte("k"),
			Value: []byte("v"),
			Lease: lease,
		})).Header.Revision
		mustValue(pb.NewLeaseClient(conn).LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: lease}))
		wantError(t, equal(mustValue(admin.Lifecycle.Copy(ctx, "default", "now", 0)).Revision, then+1), nil)
		wantError(t, equal(mustValue(admin.Lifecycle.Copy(ctx, "default", "then", then)).Revision, then), nil)
		copied := c.Dial(1, "then")
		wantValue(t, copied, "k", "v")
		mustValue(pb.NewLeaseClient(copied).LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: lease}))
		wantValue(t, copied, "k", "")

		mustValue(pb.NewKVClient(conn).Compact(ctx, &pb.CompactionRequest{Revision: then + 1}))
		for _, revision := range []int64{then, then + 2} {
			wantError(
				t,
				equal(
					flotilla.CodeOf(errOf(admin.Lifecycle.Copy(ctx, "default", "never", revision))),
					flotilla.CodeConflict,
				),
				nil,
			)
		}
		wantError(t, errOf(admin.Lifecycle.Copy(ctx, "default", "now", 0)), flotilla.ErrKeyspaceExists)
	})
}
