//go:build integration

package etcd_test

import (
	"encoding/base64"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/types/known/emptypb"

	"flotilla/client"
	"flotilla/internal/admin/tenant/settings"
	"flotilla/internal/inside"
	"flotilla/mvcc"
	"flotilla/quictransport/pki"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

// setLimit changes a setting of the keyspace default at node 1, which knows it afterwards.
func setLimit(t *testing.T, c *etcdtest.Cluster, name, value string) {
	t.Helper()
	wantError(t, inside.Admin(c.Node(1).Host).SetKeyspace(t.Context(), "default", name, value), nil)
}

// putKeys puts n keys in one transaction.
func putKeys(t *testing.T, conn *grpc.ClientConn, n int) error {
	var txn pb.TxnRequest
	for i := range n {
		put := &pb.PutRequest{Key: fmt.Append(nil, i)}
		txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
	}
	return errOf(pb.NewKVClient(conn).Txn(t.Context(), &txn))
}

func putBytes(t *testing.T, conn *grpc.ClientConn, n int) error {
	return tryPut(t.Context(), conn, "k", strings.Repeat("v", n))
}

func TestSettingsAllowWhatTheLogTakes(t *testing.T) {
	if settings.MaxRequestBytes != etcd.MaxRequestBytes || settings.MaxTxnOps != mvcc.MaxTxnOps {
		t.Error("the bounds of max-request-bytes and max-txn-ops are not those of a keyspace")
	}
}

func TestRequestLimitsOfAKeyspaceChangeOnOpenConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Server: func(c *etcd.Config) {
			// A connection gets half of KeyspaceBytes, which is less than the raised limit.
			c.Limits = etcd.Limits{RequestBytes: 16 << 10, TxnOps: 4, KeyspaceBytes: 1 << 20}
		}})
		c.Create("neighbour")
		conn, neighbour := c.Dial(1, "default"), c.Dial(1, "neighbour")
		const large = 600 << 10 // more than the node reads by its own limit
		wantTheNodesLimits := func(conn *grpc.ClientConn) {
			t.Helper()
			wantError(t, putKeys(t, conn, 4), nil)
			wantError(t, putKeys(t, conn, 5), rpctypes.ErrGRPCTooManyOps)
			wantError(t, putBytes(t, conn, 15<<10), nil)
			wantError(t, putBytes(t, conn, 16<<10), rpctypes.ErrGRPCRequestTooLarge)
			wantCode(t, putBytes(t, conn, large), codes.ResourceExhausted, "vs. 540672")
		}
		wantTheNodesLimits(conn)

		setLimit(t, c, "max-txn-ops", "300")
		setLimit(t, c, "max-request-bytes", "601KiB")
		wantError(t, putKeys(t, conn, 300), nil)
		wantError(t, putKeys(t, conn, 301), rpctypes.ErrGRPCTooManyOps)
		wantError(t, putBytes(t, conn, large), nil)
		wantError(t, putBytes(t, conn, 601<<10), rpctypes.ErrGRPCRequestTooLarge)
		body := fmt.Sprintf(`{"key":"aw==","value":%q}`, base64.StdEncoding.EncodeToString(make([]byte, large)))
		wantHTTP(t, c, mustValue(httpRequest(c, "POST /v3/kv/put", body)), 200, "revision")
		wantTheNodesLimits(neighbour)

		// A RangeRequest has its key in the field in which a LockRequest has its name.
		lock := func() error {
			return conn.Invoke(t.Context(), "/v3lockpb.Lock/Lock", &pb.RangeRequest{Key: []byte("l")}, &emptypb.Empty{})
		}
		setLimit(t, c, "max-txn-ops", fmt.Sprint(settings.LockTxnOps))
		wantError(t, lock(), nil)
		setLimit(t, c, "max-txn-ops", fmt.Sprint(settings.LockTxnOps-1))
		wantError(t, lock(), rpctypes.ErrGRPCTooManyOps)

		setLimit(t, c, "max-txn-ops", "2")
		setLimit(t, c, "max-request-bytes", "1KiB")
		wantError(t, putKeys(t, conn, 3), rpctypes.ErrGRPCTooManyOps)
		wantError(t, putBytes(t, conn, 1<<10), rpctypes.ErrGRPCRequestTooLarge)

		setLimit(t, c, "max-txn-ops", "default")
		setLimit(t, c, "max-request-bytes", "default")
		wantTheNodesLimits(conn)

		// What the node can never hold is refused for good, and not as an overload.
		setLimit(t, c, "max-request-bytes", "3MiB")
		wantCode(t, putBytes(t, conn, 2<<20), codes.ResourceExhausted, "vs. 1572864")
	})
}

// Only the native protocol has a command that changes a setting.
func TestTenantsCertificateCannotChangeItsLimits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{TLS: true})
		ofTenant := c.NativeConfig(1, pki.Rights{Scope: pki.ScopeKeyspace, Keyspace: "default"})
		tenant, err := client.Dial(t.Context(), ofTenant)
		if err == nil {
			defer tenant.Close()
			err = tenant.SetKeyspace(t.Context(), "default", "write-rate", "off")
		}
		if !errors.Is(err, client.ErrAuth) {
			t.Errorf("got %v, want a denial", err)
		}
	})
}

func TestFragmentsOfAWatchFollowTheKeyspacesLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{})
		conn := c.Dial(1, "default")
		for _, key := range []string{"a", "b"} {
			wantError(t, tryPut(t.Context(), conn, key, strings.Repeat("v", 300<<10)), nil)
		}
		all := everyKey()
		deleted := mustValue(pb.NewKVClient(conn).DeleteRange(t.Context(),
			&pb.DeleteRangeRequest{Key: all.Key, RangeEnd: all.RangeEnd}))
		create := &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{
			Key: all.Key, RangeEnd: all.RangeEnd, StartRevision: deleted.Header.Revision, PrevKv: true, Fragment: true,
		}}}

		for limit, isSplit := range map[string]bool{"default": false, "1KiB": true} {
			setLimit(t, c, "max-request-bytes", limit)
			stream := mustValue(pb.NewWatchClient(conn).Watch(t.Context()))
			wantError(t, stream.Send(create), nil)
			mustValue(stream.Recv()) // the watch is created
			if got := mustValue(stream.Recv()).Fragment; got != isSplit {
				t.Errorf("with the limit %s, the deletion comes in fragments: %t", limit, got)
			}
		}
	})
}

func TestReplicaReplaysWhatExceedsThePresentLimits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 3})
		setLimit(t, c, "max-txn-ops", "1000")
		c.Kill(3)
		time.Sleep(5 * time.Second) // node 3 may have led
		conn := c.Dial(1, "default")
		wantError(t, putKeys(t, conn, 1000), nil)
		setLimit(t, c, "max-txn-ops", "10")
		setLimit(t, c, "max-request-bytes", "1KiB")

		c.Restart(3)
		returned := c.Dial(3, "default")
		if got := mustValue(pb.NewKVClient(returned).Range(t.Context(), everyKey())).Count; got != 1000 {
			t.Errorf("the replica has %d keys", got)
		}
		hashAt := func(conn *grpc.ClientConn) uint32 {
			return mustValue(pb.NewMaintenanceClient(conn).HashKV(t.Context(), &pb.HashKVRequest{})).Hash
		}
		if hashAt(returned) != hashAt(conn) {
			t.Error("the replicas differ")
		}
		eventuallyEquals(t, rpctypes.ErrGRPCTooManyOps, func() error { return putKeys(t, returned, 11) })
	})
}
