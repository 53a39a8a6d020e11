//go:build integration

package link_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/metadata"

	"flotilla"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/sys/crashpoint"
	"flotilla/server/link"
)

// wantHTTP requires a text in the answer of the keyspace "copy" at node 1. A request with a body is
// a POST.
func (w *testCluster) wantHTTP(path, body, want string) {
	w.t.Helper()
	request, _ := http.NewRequestWithContext(w.t.Context(), http.MethodGet, w.URL(1)+path, strings.NewReader(body))
	request.Host = "copy.localhost"
	if body != "" {
		request.Method = http.MethodPost
	}
	response, err := w.HTTPClient(nil).Do(request)
	w.ok(response, err)
	defer response.Body.Close()
	if got, _ := io.ReadAll(response.Body); !strings.Contains(string(got), want) {
		w.t.Errorf("%s answers %s, want %s", path, got, want)
	}
}

func TestRequestsOutlastAnAbortATransferAndTheSwitch(t *testing.T) {
	forwarding(t, 3, func(t *testing.T, w *testCluster) {
		w.ok(w.copy.LeaseGrant(t.Context(), &pb.LeaseGrantRequest{ID: 1, TTL: 10}))
		var written atomic.Int64
		var done atomic.Bool
		var clients sync.WaitGroup
		stop := func() {
			done.Store(true)
			clients.Wait()
		}
		defer stop()

		for node := flotilla.NodeID(1); node <= 3; node++ {
			c := w.client(node, "copy")
			clients.Go(func() {
				for !done.Load() && !t.Failed() {
					_, putErr := c.Put(t.Context(), putK)
					minVersion := 1 + written.Add(1)
					got, err := c.Range(t.Context(), getK)
					ttl, renewErr := c.keepAliveOnce(t.Context(), 1)
					if putErr != nil || err != nil || got.Kvs[0].Version < minVersion || ttl != 10 {
						t.Errorf("node %d: put: %v; read of version %d: %v, %v; keep-alive: %d, %v",
							node, putErr, minVersion, got, err, ttl, renewErr)
					}
				}
			})
		}

		ctx, abort := context.WithCancel(t.Context())
		w.wantErrorWith("aborted", w.interrupt(ctx, crashpoint.SwitchFenced, func() {
			time.Sleep(time.Second)
			abort()
		}))
		time.Sleep(200 * time.Millisecond)
		leader := w.Leader("copy")
		w.ok(nil, w.Node(leader).Host.Group(w.id()).TransferLeader(t.Context(), leader%3+1))
		time.Sleep(100 * time.Millisecond)
		w.wantSwitch(despiteWriters)
		stop()
		if got := w.readK(w.copy, getK).Version; got != 1+written.Load() {
			t.Fatalf("%d puts were acknowledged, and %d applied", written.Load(), got-1)
		}
	})
}

// Another follower has fenced the source, and may have taken writes since.
func TestNoReadIsForwardedPastAFence(t *testing.T) {
	forwarding(t, 1, func(t *testing.T, w *testCluster) {
		ctx := t.Context()
		w.sourceAlarm(pb.AlarmRequest_ACTIVATE, 7)
		w.wantErrorWith("fenced", errorOf(w.copy.Range(ctx, getK)))
		w.wantErrorWith("fenced", errorOf(w.copy.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: 1})))
		w.wantErrorWith("fenced", errorOf(w.copy.LeaseLeases(ctx, &pb.LeaseLeasesRequest{})))
		w.readK(w.copy, &pb.RangeRequest{Key: getK.Key, Serializable: true})

		w.sourceAlarm(pb.AlarmRequest_DEACTIVATE, 7)
		w.readK(w.copy, getK)
	})
}

func TestWriteIsBlockedByAFenceAndNotRepeatedAfterALostAnswer(t *testing.T) {
	forwarding(t, 1, func(t *testing.T, w *testCluster) {
		w.sourceAlarm(pb.AlarmRequest_ACTIVATE, 7)
		w.wantErrorWith("fenced", errorOf(w.copy.Put(t.Context(), putK)))
		outcome := make(chan error)
		put := func() { outcome <- errorOf(w.copy.Put(t.Context(), putK)) }
		go put()
		time.Sleep(time.Second)
		w.sourceAlarm(pb.AlarmRequest_DEACTIVATE, 7)
		w.ok(nil, <-outcome)

		id, _ := w.Node(1).Host.View().Keyspace("default")
		source := w.Node(1).Keyspaces.Store().Lookup(id)
		before := source.Summary().Revision
		go put()
		for source.Summary().Revision == before {
			time.Sleep(10 * time.Microsecond)
		}

		w.setProxies(refuse)
		w.setProxies(pass)
		w.wantErrorWith("timed out", <-outcome)
		if got := w.readK(w.copy, getK).Version; got != 3 {
			t.Fatalf("the key has version %d, want 3", got)
		}
	})
}

func TestCutOffLeaderServesNothingFromTheSource(t *testing.T) {
	forwarding(t, 3, func(t *testing.T, w *testCluster) {
		old := w.Leader("copy")
		c, other := w.client(old, "copy"), old%3+1
		for _, p := range w.proxies {
			p.routeTo(w, other)
		}

		w.setProxies(refuse)
		w.setProxies(pass)
		source, _ := w.Node(old).Host.View().Keyspace("default")
		if w.Leader("default") == old {
			w.ok(nil, w.Node(old).Host.Group(source).TransferLeader(t.Context(), other))
		}

		w.readK(c, getK)
		w.ok(c.LeaseGrant(t.Context(), &pb.LeaseGrantRequest{ID: 1, TTL: 60}))
		defer w.Isolate(old)()
		// For an election timeout it still believes that it is the leader, and the source still
		// answers it.
		var requests sync.WaitGroup
		for what, request := range map[string]func() error{
			"read":       func() error { return errorOf(c.Range(t.Context(), getK)) },
			"put":        func() error { return errorOf(c.Put(t.Context(), putK)) },
			"keep-alive": func() error { return errorOf(c.keepAliveOnce(t.Context(), 1)) },
		} {
			requests.Go(func() {
				if request() == nil {
					t.Errorf("a %s was answered", what)
				}
			})
		}

		requests.Wait()
		if w.readK(w.client(other, "copy"), getK).Version != 1 {
			t.Error("the put has reached the source")
		}
	})
}

func TestLockIsHeldOverTheSwitch(t *testing.T) {
	forwarding(t, 1, func(t *testing.T, w *testCluster) {
		for lease := range int64(2) {
			w.ok(w.copy.LeaseGrant(t.Context(), &pb.LeaseGrantRequest{ID: lease + 1, TTL: 60}))
		}
		w.wantHTTP("/v3/lock/lock", `{"name": "YQ==", "lease": 1}`, "YS8x")
		w.readK(w.source, &pb.RangeRequest{Key: []byte("a/1")})
		won := make(chan bool, 1)
		go func() {
			w.wantHTTP("/v3/election/campaign", `{"name": "YQ==", "lease": 2}`, "YS8y")
			won <- true
		}()
		w.wantSwitch(link.SwitchOptions{Quiet: 2 * time.Second})
		if len(won) > 0 {
			t.Fatal("two clients hold the lock")
		}
		w.wantHTTP("/v3/lock/unlock", `{"key": "YS8x"}`, "revision")
		<-won
	})
}

func TestHealthSaysWhetherReadsWork(t *testing.T) {
	switchable(t, func(t *testing.T, w *testCluster) {
		w.wantErrorWith("--forward", errorOf(w.copy.Put(t.Context(), putK)))
		w.wantErrorWith("--forward", errorOf(w.copy.Range(t.Context(), getK)))
		w.wantErrorWith("--forward", errorOf(w.copy.keepAliveOnce(t.Context(), 1)))
		w.ok(w.copy.LeaseLeases(t.Context(), &pb.LeaseLeasesRequest{}))
		w.wantHTTP("/health", "", "--forward")
		w.wantHTTP("/health?serializable=true", "", `"true"`)
		w.follow(link.Options{Forward: true})
		w.wantHTTP("/health", "", `"true"`)
		w.setProxies(refuse)
		w.wantHTTP("/readyz", "", "no working connection")
		w.wantErrorWith("no working connection", errorOf(w.copy.Put(t.Context(), putK)))
		w.wantErrorWith("no working connection", errorOf(w.copy.Range(t.Context(), getK)))
	})
}

func TestOnlyTheSourcesOwnWritersBlockTheSwitch(t *testing.T) {
	forwarding(t, 1, func(t *testing.T, w *testCluster) {
		ctx, o := t.Context(), link.SwitchOptions{DryRun: true, Quiet: 4 * time.Second}
		want := func(evidence string) {
			t.Helper()
			w.wantErrorWith(evidence, fmt.Errorf("%v", w.wantSwitch(o, "writers").Checks))
			time.Sleep(o.Quiet + time.Second)
		}
		for _, ttl := range []int64{2, 100} {
			w.ok(w.copy.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: ttl, TTL: ttl}))
			w.ok(w.copy.Put(ctx, &pb.PutRequest{Key: fmt.Append(nil, ttl), Lease: ttl}))
		}

		time.Sleep(o.Quiet) // the first lease expires
		w.ok(w.copy.keepAliveOnce(ctx, 100))
		w.ok(w.copy.Txn(ctx, &pb.TxnRequest{
			Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: putK}}},
		}))
		w.ok(w.copy.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: putK.Key}))
		w.wantSwitch(o)

		w.put("direct", "")
		// its header has the put's revision
		w.ok(w.copy.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: putK.Key}))
		want(`put of "direct"`)
		w.ok(w.source.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: []byte("100")}))
		want(`delete of "100"`)
		w.ok(w.source.keepAliveOnce(ctx, 100))
		want("lease 64")
		w.wantSwitch(o)
	})
}

func TestForwardedWritesNeedTheCallersRights(t *testing.T) {
	simulate(t, 1, func(t *testing.T, w *testCluster) {
		ctx, dir := t.Context(), t.TempDir()
		for _, name := range []string{"root", "app"} {
			w.ok(w.source.UserAdd(ctx, &pb.AuthUserAddRequest{Name: name, Password: "root"}))
			w.ok(w.source.RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: name}))
			w.ok(w.source.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: name, Role: name}))
		}

		w.ok(w.source.RoleGrantPermission(ctx, &pb.AuthRoleGrantPermissionRequest{
			Name: "app",
			Perm: &authpb.Permission{PermType: authpb.Permission_READWRITE, Key: putK.Key},
		}))
		w.ok(w.source.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: 1, TTL: 60}))
		w.ok(w.source.Put(ctx, &pb.PutRequest{Key: []byte("other"), Lease: 1}))
		w.ok(w.source.AuthEnable(ctx, &pb.AuthEnableRequest{}))
		for _, file := range []string{"user", "password"} {
			w.ok(nil, os.WriteFile(filepath.Join(dir, file), []byte("root"), 0o600))
		}

		w.follow(link.Options{Forward: true, Credentials: dir})
		login, err := w.copy.Authenticate(ctx, &pb.AuthenticateRequest{Name: "app", Password: "root"})
		w.ok(login, err)
		app := metadata.AppendToOutgoingContext(ctx, "token", login.Token)
		w.ok(w.copy.Put(app, putK))
		w.ok(w.copy.Range(app, getK))
		w.wantErrorWith("user name is empty", errorOf(w.copy.Put(ctx, putK)))
		w.wantErrorWith("permission denied", errorOf(w.copy.Put(app, &pb.PutRequest{Key: []byte("other")})))
		w.wantErrorWith("permission denied", errorOf(w.copy.LeaseRevoke(app, &pb.LeaseRevokeRequest{ID: 1})))
		w.wantErrorWith("permission denied", errorOf(
			w.copy.LeaseTimeToLive(app, &pb.LeaseTimeToLiveRequest{ID: 1, Keys: true}),
		))
	})
}

func TestWatchesEndWhenTheCopyDiverges(t *testing.T) {
	forwarding(t, 1, func(t *testing.T, w *testCluster) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		open, err := w.copy.Watch(ctx)
		w.ok(open, err)
		time.Sleep(time.Second)
		_, _, err = w.Node(1).Keyspaces.ChangeLink(ctx, w.id(), 0, linkwire.Change{
			Step:  linkwire.Diverge,
			Cause: "test",
		})
		w.ok(nil, err)
		w.wantErrorWith("diverged", errorOf(open.Recv()))
		w.wantErrorWith("diverged", errorOf(w.copy.Put(ctx, putK)))
		w.wantHTTP("/v3/watch", `{"create_request": {"key": "aw=="}}`, "diverged")
		w.wantHTTP("/health?serializable=true", "", "diverged")
	})
}
