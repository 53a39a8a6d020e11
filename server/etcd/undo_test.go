package etcd_test

import (
	"context"
	"crypto/tls"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"

	"flotilla"
	"flotilla/internal/admin/ops"
	"flotilla/internal/testutil/admintest"
	"flotilla/quictransport/pki"
	"flotilla/server/audit"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
	"flotilla/server/link"
	"flotilla/server/link/source"
)

func asUndo(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, ops.UndoHeader, "true")
}

// suspendEverywhere returns once every node knows of the suspension.
func suspendEverywhere(t *testing.T, c *etcdtest.Cluster, name string) {
	t.Helper()
	wantError(t, admintest.Of(c.Node(1).Host).Lifecycle.SetSuspended(t.Context(), name, true), nil)
	for _, node := range c.Running() {
		eventually(t, func() bool {
			view := c.Node(node).Host.View()
			id, _ := view.Keyspace(name)
			return view.IsSuspended(id)
		})
	}
}

// guarded returns a transaction that runs op whatever the keyspace holds.
func guarded(op *pb.RequestOp) *pb.TxnRequest {
	return &pb.TxnRequest{Compare: []*pb.Compare{{Key: []byte("absent")}}, Success: []*pb.RequestOp{op}}
}

func undoPut(r *pb.PutRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: r}}
}

func undoDelete(r *pb.DeleteRangeRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: r}}
}

func undoRange(r *pb.RangeRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: r}}
}

// sendUndoRequests sends each kind of request for keys and leases that an undo sends, and returns
// their errors.
func sendUndoRequests(ctx context.Context, conn *grpc.ClientConn) []error {
	kv, key := pb.NewKVClient(conn), []byte("k")
	return []error{
		errOf(kv.Range(ctx, everyKey())),
		errOf(mustValue(kv.RangeStream(ctx, everyKey())).Recv()),
		errOf(kv.Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{undoRange(&pb.RangeRequest{Key: key})}})),
		errOf(kv.Txn(ctx, guarded(undoPut(&pb.PutRequest{Key: key})))),
		errOf(kv.Txn(ctx, guarded(undoDelete(&pb.DeleteRangeRequest{Key: key})))),
		errOf(pb.NewLeaseClient(conn).LeaseLeases(ctx, &pb.LeaseLeasesRequest{})),
	}
}

func wantUndoRefused(ctx context.Context, t *testing.T, conn *grpc.ClientConn, code codes.Code, text string) {
	t.Helper()
	for _, err := range sendUndoRequests(ctx, conn) {
		wantCode(t, err, code, text)
	}
}

func TestOnlyTheUndoOfAnAdministratorPassesASuspension(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, dir := asUndo(t.Context()), t.TempDir()
		log := mustValue(audit.Open(dir, audit.Options{}))
		defer log.Close()
		c := etcdtest.Simulate(t, etcdtest.Options{
			TLS:    true,
			Server: func(c *etcd.Config) { c.Passwords, c.Audit = true, log },
		})
		ca := etcdtest.NewAuthority(t, "theirs")
		c.Trust("default", ca)
		c.SetOpen("default", true)
		admin := c.Dial(1, "default")
		mustValue(pb.NewAuthClient(admin).UserAdd(ctx, &pb.AuthUserAddRequest{Name: "root", Password: "secret"}))
		mustValue(pb.NewAuthClient(admin).UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}))
		mustValue(pb.NewAuthClient(admin).AuthEnable(ctx, &pb.AuthEnableRequest{}))
		token := mustValue(logIn(ctx, admin, "root", "secret"))
		wantError(t, admintest.Of(c.Node(1).Host).SetKeyspace(ctx, "default", "audit-writes", "on"), nil)
		watch := mustValue(pb.NewWatchClient(admin).Watch(ctx))
		suspendEverywhere(t, c, "default")
		wantCode(t, errOf(watch.Recv()), codes.PermissionDenied, "suspended")

		withToken := metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, token)
		for _, conf := range []*tls.Config{
			c.ClientTLS(pki.Rights{Scope: pki.ScopeKeyspace, Keyspace: "default"}),
			c.ClientTLS(pki.Rights{Scope: pki.ScopeProxy, Keyspace: "default"}),
			c.ClientTLS(pki.Rights{Scope: pki.ScopeCluster, ReadOnly: true}),
			c.ForeignTLS(ca, "root"),
			c.AnonymousTLS(),
		} {
			conn := c.Dial(1, "default", etcdtest.WithTLS(conf))
			wantUndoRefused(ctx, t, conn, codes.PermissionDenied, "suspended")
			wantUndoRefused(withToken, t, conn, codes.PermissionDenied, "suspended")
		}
		asLink := metadata.AppendToOutgoingContext(ctx, source.LinkHeader, "true")
		for _, other := range []context.Context{t.Context(), withToken, asLink} {
			wantUndoRefused(other, t, admin, codes.PermissionDenied, "suspended")
		}

		request := mustValue(http.NewRequest("POST", c.URL(1)+"/v3/kv/range", strings.NewReader(`{"key":"aw=="}`)))
		request.Header.Set(ops.UndoHeader, "true")
		request.Header.Set("Grpc-Metadata-"+ops.UndoHeader, "true")
		response := mustValue(c.HTTPClient(c.ClientTLS(pki.AllRights())).Do(request))
		defer response.Body.Close()
		if body := string(mustValue(io.ReadAll(response.Body))); !strings.Contains(body, "is suspended") {
			t.Errorf("the JSON gateway has answered %s", body)
		}

		for _, err := range sendUndoRequests(ctx, admin) {
			wantError(t, err, nil)
		}
		wantError(t, log.Close(), nil)
		writes := mustValue(os.ReadFile(filepath.Join(dir, "writes.jsonl")))
		if !regexp.MustCompile(`^.*"put","key":"k".*"role":"all".*"ok".*\n.*"delete","key":"k".*\n$`).Match(writes) {
			t.Errorf("the audit log has:\n%s", writes)
		}
	})
}

func TestASuspensionRefusesWhatAnUndoDoesNotSend(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, ctx := etcdtest.Simulate(t, etcdtest.Options{}), asUndo(t.Context())
		conn, key := c.Dial(1, "default"), []byte("k")
		suspendEverywhere(t, c, "default")
		kv, alarms := pb.NewKVClient(conn), pb.NewMaintenanceClient(conn)
		put, stale := undoPut(&pb.PutRequest{Key: key}), &pb.RangeRequest{Key: key, Serializable: true}
		otherwise := guarded(put)
		otherwise.Failure = otherwise.Success

		wantError(t, errOf(alarms.Alarm(ctx, &pb.AlarmRequest{})), nil)
		for _, err := range []error{
			tryPut(ctx, conn, "k", "v"),
			errOf(kv.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: key})),
			errOf(kv.Compact(ctx, &pb.CompactionRequest{Revision: 1})),
			errOf(kv.Range(ctx, stale)),
			errOf(kv.Range(ctx, &pb.RangeRequest{Key: key, Revision: 1})),
			errOf(mustValue(kv.RangeStream(ctx, stale)).Recv()),
			errOf(kv.Txn(ctx, &pb.TxnRequest{Compare: otherwise.Compare})),
			errOf(kv.Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{put}})),
			errOf(kv.Txn(ctx, otherwise)),
			errOf(kv.Txn(ctx, guarded(undoRange(stale)))),
			errOf(kv.Txn(ctx, guarded(undoPut(&pb.PutRequest{Key: key, Lease: 1})))),
			errOf(kv.Txn(ctx, guarded(undoDelete(&pb.DeleteRangeRequest{Key: key, RangeEnd: []byte{0}})))),
			errOf(kv.Txn(ctx, guarded(nested(guarded(put))[0]))),
			errOf(alarms.Alarm(ctx, &pb.AlarmRequest{Action: pb.AlarmRequest_DEACTIVATE})),
			errOf(pb.NewLeaseClient(conn).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 5})),
			errOf(mustValue(pb.NewWatchClient(conn).Watch(ctx)).Recv()),
			errOf(logIn(ctx, conn, "root", "secret")),
		} {
			wantCode(t, err, codes.PermissionDenied, "suspended")
		}
	})
}

func TestAnUndoOutlastsASuspensionAndItsWriteRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, ctx := etcdtest.Simulate(t, etcdtest.Options{}), asUndo(t.Context())
		conn := c.Dial(1, "default", grpc.WithStaticStreamWindowSize(1<<16))
		kv := pb.NewKVClient(conn)
		fillMiB(t, conn, 5)
		stream := mustValue(kv.RangeStream(ctx, everyKey()))
		mustValue(stream.Recv())
		suspendEverywhere(t, c, "default")
		synctest.Wait()
		for range 4 {
			wantError(t, errOf(stream.Recv()), nil)
		}

		wantError(t, admintest.Of(c.Node(1).Host).SetKeyspace(ctx, "default", "write-rate", "16KiB/s"), nil)
		for began := time.Now(); time.Since(began) < 5*time.Second; {
			put := &pb.PutRequest{Key: []byte("k"), Value: make([]byte, 16<<10)}
			wantError(t, errOf(kv.Txn(ctx, guarded(undoPut(put)))), nil)
		}
	})
}

func TestAnUndoOpensNoKeyspaceThatIsSetAsideFencedOrFollowing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, ctx := etcdtest.Simulate(t, etcdtest.Options{Nodes: 4}), asUndo(t.Context())
		for _, name := range []string{"live", "aside", "fenced"} {
			c.Create(name)
		}
		fence := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: 7, Alarm: pb.AlarmType_CORRUPT}
		mustValue(pb.NewMaintenanceClient(c.Dial(1, "fenced")).Alarm(ctx, fence))
		aside := mustValue(admintest.Of(c.Node(1).Host).Lifecycle.SetAside(ctx, "aside"))

		original := c.Beside(etcdtest.Options{})
		original.Create("default")
		urls := []string{original.URL(1) + "/keyspace/default"}
		mustValue(c.Node(1).Links.Follow(ctx, "copy", link.Options{Endpoints: urls, Forward: true}))
		retryUntilOK(t, func() error { return tryPut(t.Context(), c.Dial(1, "copy"), "forwarded", "v") })

		for _, name := range []string{"live", "fenced", "copy"} {
			suspendEverywhere(t, c, name)
			// Wait for a node that serves the keyspace without a replica.
			id, _ := c.Node(1).Host.View().Keyspace(name)
			eventually(t, func() bool {
				return slices.ContainsFunc(c.Running(), func(node flotilla.NodeID) bool {
					return c.Node(node).Keyspaces.Store().Lookup(id) == nil
				})
			})
		}
		for _, node := range c.Running() {
			for _, err := range sendUndoRequests(ctx, c.Dial(node, "live")) {
				wantError(t, err, nil)
			}
			wantUndoRefused(ctx, t, c.Dial(node, aside), codes.PermissionDenied, "suspended")
			wantUndoRefused(ctx, t, c.Dial(node, "fenced"), codes.DataLoss, "corrupt")
			wantUndoRefused(ctx, t, c.Dial(node, "copy"), codes.FailedPrecondition, "follows a source")
		}
	})
}
