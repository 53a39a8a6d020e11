package etcd_test

import (
	"crypto/tls"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/host/steward"
	"flotilla/internal/testutil/admintest"
	"flotilla/internal/testutil/poll"
	"flotilla/quictransport/pki"
	"flotilla/server/audit"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

func sendKeepAlive(s pb.Lease_LeaseKeepAliveClient) error {
	_ = s.Send(&pb.LeaseKeepAliveRequest{ID: 1}) // Recv has the error
	return errOf(s.Recv())
}

func eventually(t *testing.T, condition func() bool) {
	t.Helper()
	poll.Every(10*time.Millisecond).For(time.Minute).Until(t, "the condition holds", condition)
}

func awaitExpiry(t *testing.T, conn *grpc.ClientConn, lease int64) {
	t.Helper()
	eventually(t, func() bool {
		return mustValue(pb.NewLeaseClient(conn).LeaseTimeToLive(
			t.Context(),
			&pb.LeaseTimeToLiveRequest{ID: lease},
		)).TTL < 0
	})
}

func TestRevokedCertificatesLoseTheirConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		ca := etcdtest.NewAuthority(t, "theirs")
		tenant := pki.Rights{Scope: pki.ScopeKeyspace, Keyspace: "a"}
		c := etcdtest.Simulate(t, etcdtest.Options{TLS: true})
		admin := admintest.Of(c.Node(1).Host)
		c.Create("a")
		c.Trust("a", ca)
		kept := c.ClientTLS(tenant)
		unaffected := mustValue(idleStream(ctx, c.Dial(1, "a", etcdtest.WithTLS(kept))))
		for _, conf := range []*tls.Config{c.ClientTLS(tenant), c.ForeignTLS(ca, "app")} {
			stream := mustValue(idleStream(ctx, c.Dial(1, "a", etcdtest.WithTLS(conf))))
			wantError(t, admin.Revoke(ctx, certauth.RevocationOf(conf.Certificates[0].Leaf)), nil)
			eventually(t, func() bool { return sendKeepAlive(stream) != nil })
			wantCode(
				t,
				tryPut(ctx, c.Dial(1, "a", etcdtest.WithTLS(conf)), "k", "v"),
				codes.Unauthenticated,
				"was revoked",
			)
		}

		wantError(t, sendKeepAlive(unaffected), nil)

		wantError(t, admin.DeleteKeyspaceAndRevoke(ctx, "a", steward.Gently), nil)
		next := c.ClientTLS(tenant)
		c.Create("a")
		wantCode(
			t,
			tryPut(ctx, c.Dial(1, "a", etcdtest.WithTLS(kept)), "k", "v"),
			codes.Unauthenticated,
			"were revoked",
		)
		wantError(t, tryPut(ctx, c.Dial(1, "a", etcdtest.WithTLS(next)), "k", "v"), nil)
	})
}

func TestASuspendedKeyspaceServesNobodyAndKeepsItsLeases(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		c := etcdtest.Simulate(t, etcdtest.Options{TLS: true, Server: func(c *etcd.Config) { c.Passwords = true }})
		node := c.Node(1)
		id := c.Create("a")
		conn := c.Dial(1, "a")
		other := c.Dial(1, "default")
		stream := mustValue(idleStream(ctx, conn))
		unaffected := mustValue(idleStream(ctx, other))
		long := mustValue(pb.NewLeaseClient(conn).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 1000}))
		short := mustValue(pb.NewLeaseClient(conn).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 2}))
		wantError(t, admintest.Of(node.Host).Lifecycle.SetSuspended(ctx, "a", true), nil)
		wantCode(t, errOf(stream.Recv()), codes.PermissionDenied, "suspended")
		wantCode(t, tryPut(ctx, conn, "k", "v"), codes.PermissionDenied, "suspended")
		// an anonymous caller learns nothing
		wantError(
			t,
			tryPut(ctx, c.Dial(1, "a", etcdtest.WithTLS(c.AnonymousTLS())), "k", "v"),
			rpctypes.ErrGRPCUserEmpty,
		)
		wantError(t, sendKeepAlive(unaffected), nil)
		// a standby goes on copying
		standby := c.Dial(1, "a", etcdtest.WithTLS(c.ClientTLS(pki.StandbyRights())))
		wantError(t, errOf(pb.NewKVClient(standby).Range(ctx, &pb.RangeRequest{Key: []byte("k")})), nil)

		// A lease of another keyspace, which began later and is longer, tells when the short one
		// would have expired.
		clock := mustValue(pb.NewLeaseClient(other).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 3}))
		awaitExpiry(t, other, clock.ID)
		if n := node.Keyspaces.Store().Lookup(id).Summary().Leases; n != 2 {
			t.Errorf("%d leases are left of 2", n)
		}

		resumed := time.Now()
		wantError(t, admintest.Of(node.Host).Lifecycle.SetSuspended(ctx, "a", false), nil)
		wantError(t, errors.Join(tryPut(ctx, conn, "k", "v"), sendKeepAlive(mustValue(idleStream(ctx, conn)))), nil)
		awaitExpiry(t, conn, short.ID)
		left := mustValue(node.Keyspaces.TimeToLive(ctx, id, long.ID, time.Hour))
		if left < 1000*time.Second-time.Since(resumed) {
			t.Errorf("%v after the resumption, a lease of 1000 s has %v left", time.Since(resumed), left)
		}
	})
}

func TestTheAuditLogSaysWhoDidWhatAndKeepsNoSecret(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, dir := t.Context(), t.TempDir()
		log := mustValue(audit.Open(dir, audit.Options{}))
		c := etcdtest.Simulate(t, etcdtest.Options{
			TLS:    true,
			Server: func(c *etcd.Config) { c.Passwords, c.Audit = true, log },
		})
		owner := c.Dial(1, "default")
		anonymous := c.Dial(1, "default", etcdtest.WithTLS(c.AnonymousTLS()))
		auth, login := pb.NewAuthClient(owner), pb.NewAuthClient(anonymous)
		wantError(t, tryPut(ctx, owner, "unlogged", "secret"), nil)
		wantError(t, admintest.Of(c.Node(1).Host).SetKeyspace(ctx, "default", "audit-writes", "on"), nil)
		mustValue(auth.UserAdd(ctx, &pb.AuthUserAddRequest{Name: "root", Password: "secret"}))
		mustValue(auth.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}))
		mustValue(auth.AuthEnable(ctx, &pb.AuthEnableRequest{}))
		wantError(
			t,
			errOf(login.Authenticate(ctx, &pb.AuthenticateRequest{Name: "secret", Password: "root"})),
			rpctypes.ErrGRPCAuthFailed,
		)
		token := mustValue(login.Authenticate(ctx, &pb.AuthenticateRequest{Name: "root", Password: "secret"})).Token
		asRoot := metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, token)
		put := func(key string) []*pb.RequestOp {
			return []*pb.RequestOp{{
				Request: &pb.RequestOp_RequestPut{
					RequestPut: &pb.PutRequest{Key: []byte(key), Value: []byte("secret")},
				},
			}}
		}
		fails := &pb.TxnRequest{
			Compare: []*pb.Compare{{Key: []byte("none"), Result: pb.Compare_GREATER}}, Success: put("unlogged"),
			Failure: nested(&pb.TxnRequest{Success: put("k\xff"), Failure: put("unlogged too")}),
		}
		mustValue(pb.NewKVClient(anonymous).Txn(asRoot, &pb.TxnRequest{
			Success: append(nested(&pb.TxnRequest{}), nested(fails)...),
			Failure: put("unlogged"),
		}))
		mustValue(pb.NewKVClient(owner).DeleteRange(ctx, &pb.DeleteRangeRequest{
			Key:      []byte("a"),
			RangeEnd: []byte("z"),
		}))
		if err := tryPut(ctx, anonymous, "unlogged", "secret"); status.Code(err) == codes.OK {
			t.Error("an anonymous caller has written")
		}

		wantError(t, log.Close(), nil)
		const all, none = `"port":"etcd","from":"127[^"]+","role":"all","serial":"[0-9a-f]+"`, `"port":"etcd","from":"127[^"]+","role":"none"`
		for file, want := range map[string][]string{
			"access.jsonl": {
				`"users","action":"UserAdd","keyspace":"default","target":"root",` + all + `,"outcome":"ok"`,
				`"target":"root role root"`,
				`"AuthEnable"`,
				`"login","action":"Authenticate","keyspace":"default",` + none + `,"outcome":"refused"`,
				none + `,"user":"root","outcome":"ok"`,
				`"refusal","action":"Put","keyspace":"default",` + none + `,"outcome":"refused"`,
			},
			"writes.jsonl": {
				`"Txn","keyspace":"default","keys":\[{"op":"put","key":"k\\\\xff"}\],"revision":3,` + none +
					`,"user":"root","outcome":"ok"`,
				`"keys":\[{"op":"delete","key":"a","end":"z"}\],"revision":4,` + all,
			},
		} {
			text := string(mustValue(os.ReadFile(filepath.Join(dir, file))))
			if !regexp.MustCompile(`^.*`+strings.Join(want, `.*\n.*`)+`.*\n$`).MatchString(text) ||
				regexp.MustCompile("secret|unlogged|flotilla1").MatchString(text) {
				t.Errorf("%s has:\n%s", file, text)
			}
		}
	})
}
