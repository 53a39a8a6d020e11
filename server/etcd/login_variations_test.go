//go:build integration

package etcd_test

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla"
	"flotilla/internal/testutil/etcdcaller"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

// setHash gives a user a password by its hash.
func setHash(ctx context.Context, conn *grpc.ClientConn, user string, hash []byte) error {
	r := &pb.AuthUserChangePasswordRequest{Name: user, HashedPassword: base64.StdEncoding.EncodeToString(hash)}
	return errOf(pb.NewAuthClient(conn).UserChangePassword(ctx, r))
}

func TestATokenEndsWithItsPasswordAndWithAuth(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		c := etcdtest.Simulate(t, etcdtest.Options{TLS: true, Server: func(c *etcd.Config) { c.Passwords = true }})
		owner := c.Dial(1, "default")
		anonymous := etcdcaller.At(c, c.Node(1).Addr, c.AnonymousTLS()).Dial(t, "")
		auth := pb.NewAuthClient(owner)
		early := withToken(ctx, mustValue(logIn(ctx, owner, "app", "anything")))
		wantError(t, tryPut(early, owner, "k", "v"), nil)
		enableAuth(t, c, "default", "app")
		wantError(t, tryPut(early, owner, "app/k", "v"), rpctypes.ErrGRPCInvalidAuthToken)

		old := withToken(ctx, mustValue(logIn(ctx, anonymous, "app", passwordOf("app"))))
		mustValue(auth.UserChangePassword(ctx, &pb.AuthUserChangePasswordRequest{Name: "app", Password: "new"}))
		wantError(t, tryPut(old, anonymous, "app/k", "v"), rpctypes.ErrGRPCInvalidAuthToken)
		wantError(t, errOf(logIn(ctx, anonymous, "app", passwordOf("app"))), rpctypes.ErrGRPCAuthFailed)
		mustValue(logIn(ctx, anonymous, "app", "new"))
		wantError(
			t,
			setHash(ctx, owner, "app", mustValue(bcrypt.GenerateFromPassword([]byte("own"), bcrypt.MinCost))),
			nil,
		)
		app := withToken(ctx, mustValue(logIn(ctx, anonymous, "app", "own")))
		wantError(t, tryPut(app, anonymous, "app/k", "v"), nil)
		c.Node(1).Server.AgeTokens()
		for token, want := range map[context.Context]bool{old: false, app: true} {
			// The keyspace does not check this call, but names itself only to those who are let in.
			got := mustValue(pb.NewClusterClient(anonymous).MemberList(
				token, &pb.MemberListRequest{},
			)).Header.ClusterId != 0
			if got != want {
				t.Errorf("after a recheck, let in is %v", got)
			}
		}

		mustValue(auth.AuthDisable(ctx, &pb.AuthDisableRequest{}))
		wantError(t, tryPut(app, anonymous, "app/k", "v"), rpctypes.ErrGRPCInvalidAuthToken)
		wantError(t, errOf(logIn(ctx, anonymous, "app", "own")), rpctypes.ErrGRPCAuthFailed)
		wantError(t, errOf(logIn(ctx, owner, "app", "own")), rpctypes.ErrGRPCAuthNotEnabled)
		wantError(t, tryPut(withToken(ctx, "a token of the old etcd"), owner, "k", "v"), nil)
	})
}

func TestAReplicaThatIsOlderThanAuthServesNoAnonymousCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var link lossySocket
		ctx := t.Context()
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 3, Host: func(cfg *flotilla.Config) {
			if cfg.NodeID == 3 {
				link.PacketConn, cfg.Conn = cfg.Conn, &link
			}
		}})
		read := func(ctx context.Context, conn *grpc.ClientConn) error {
			return errOf(pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte("k"), Serializable: true}))
		}
		owner := c.Dial(1, "default")
		eventuallyEquals(t, nil, func() error { return tryPut(ctx, c.Dial(3, "default"), "k", "v") })
		eventuallyEquals(t, nil, func() error { return read(ctx, c.Dial(3, "default")) })
		link.dropAll.Store(true)
		enableAuth(t, c, "default", "app")
		app, cancel := context.WithTimeout(
			withToken(ctx, mustValue(logIn(ctx, owner, "app", passwordOf("app")))),
			500*time.Millisecond,
		)
		defer cancel()

		err := read(app, anotherPort(t, c, c.Node(3), etcd.Config{UnsafePlain: true}).Dial(t, ""))
		if code := status.Code(err); code != codes.Unavailable && code != codes.DeadlineExceeded {
			t.Errorf("got %v, want the client to try another node with the same token", err)
		}
	})
}

func TestALoginChoosesItsKeyspace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		c := etcdtest.Simulate(t, etcdtest.Options{TLS: true, Server: func(c *etcd.Config) { c.Passwords = true }})
		ca, addr := etcdtest.NewAuthority(t, "theirs"), c.Node(1).Addr
		for _, name := range []string{"default", "a", "b", "c"} {
			c.Create(name)
			eventuallyEquals(t, nil, func() error { return tryPut(ctx, c.Dial(1, name), "u@b/name", name) })
			wantError(t, tryPut(ctx, c.Dial(1, name), "u/name", name), nil)
		}

		c.Trust("a", ca)
		c.Trust("b", ca)
		enableAuth(t, c, "a", "u", "u@b")
		mustValue(pb.NewAuthClient(c.Dial(1, "a")).UserAdd(ctx, &pb.AuthUserAddRequest{
			Name:    "bare",
			Options: &authpb.UserAddOptions{NoPassword: true},
		}))
		anonymous, foreign, inC := etcdcaller.At(c, addr, c.AnonymousTLS()), etcdcaller.At(
			c, addr, c.ForeignTLS(ca, "u"),
		), etcdcaller.At(
			c, addr, c.ClientTLS(tenantOf("c")),
		)
		const failed = "authentication failed, invalid user ID or password"
		for _, x := range []struct {
			endpoint                etcdcaller.Endpoint
			host, login, user, want string
		}{
			{anonymous, "", "u@a", "u", "a"},
			{anonymous, "a.etcd.test", "u", "u", "a"},
			{anonymous, "a.etcd.test", "u@a", "u", "a"},
			{anonymous, "a.etcd.test", "u@b", "u@b", "a"},
			{anonymous, "service.etcd.test", "u@a", "u", "a"},
			{anonymous, "service.etcd.test", "u", "u", failed},
			{foreign, "service.etcd.test", "u@b", "u", "b"},
			{anonymous, "", "u@b@a", "u@b", "a"},
			{anonymous, "", "u@b", "u", failed},
			{anonymous, "", "u@missing", "u", failed},
			{anonymous, "", "missing@a", "u", failed},
			{anonymous, "", "bare@a", "u", failed},
			{foreign, "", "u@a", "u", "a"},
			{foreign, "", "u@b", "u", "b"},
			{foreign, "b.etcd.test", "u", "u", "b"},
			{foreign, "typo.etcd.test", "u", "u", "does not trust"},
			{foreign, "", "u", "u", "a"},
			{foreign, "c.etcd.test", "u", "u", "does not trust"},
			{inC, "", "u@c", "u", "c"},
			{inC, "", "u@example.com", "u", "c"},
			{inC, "", "u@b", "u", "different keyspaces"},
		} {
			conn := x.endpoint.Dial(t, x.host)
			got, err := logIn(ctx, conn, x.login, passwordOf(x.user))
			if err == nil {
				got, err = valueAt(withToken(ctx, got), conn, x.user+"/name")
			}
			if got != x.want && (err == nil || len(x.want) == 1 || !strings.Contains(err.Error(), x.want)) {
				t.Errorf("%s at %q: got %q, %v; want %s", x.login, x.host, got, err, x.want)
			}
		}
	})
}

func TestKeyspaceIsFoundInAHostHeaderThatIsAURLOrAList(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{})
		for _, name := range []string{"default", "a"} {
			c.Create(name)
			eventuallyEquals(t, nil, func() error { return tryPut(t.Context(), c.Dial(1, name), "name", name) })
		}

		for host, want := range map[string]string{
			"http://127.0.0.1:1":                   "default",
			"127.0.0.1:1,127.0.0.1:2":              "default",
			"127.0.0.1:1%2C127.0.0.1:2":            "default",
			"[::1]:1":                              "default",
			"#initially=[127.0.0.1:1;127.0.0.1:2]": "default",
			"/run/etcd.sock":                       "default",
			"http://a.localhost:1":                 "a",
			"#initially=[http://a.localhost:1;http://a.localhost:2]": "a",
		} {
			got, err := valueAt(t.Context(), c.Dial(1, "", grpc.WithAuthority(host)), "name")
			if got != want {
				t.Errorf("%s reaches %q, %v", host, got, err)
			}
		}
	})
}

func TestPasswordsAreNeitherProposedNorQuoted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, c := t.Context(), etcdtest.Simulate(t, etcdtest.Options{})
		c.Node(1).Server.SetProposer(
			func(ctx context.Context, g *flotilla.Group, command []byte) (flotilla.Result, error) {
				if strings.Contains(string(command), "password of") {
					t.Errorf("proposed %q", command)
				}
				return c.Node(1).Keyspaces.Propose(ctx, g, command)
			},
		)
		conn := c.Dial(1, "default")
		auth := pb.NewAuthClient(conn)
		mustValue(auth.UserAdd(ctx, &pb.AuthUserAddRequest{Name: "a", Password: passwordOf("a")}))
		mustValue(auth.UserAdd(ctx, &pb.AuthUserAddRequest{
			Name:     "b",
			Password: passwordOf("b"),
			Options:  &authpb.UserAddOptions{NoPassword: true},
		}))
		mustValue(auth.UserChangePassword(ctx, &pb.AuthUserChangePasswordRequest{
			Name:           "a",
			Password:       passwordOf("a"),
			HashedPassword: "aGFzaA==",
		}))
		wantCode(
			t,
			setHash(ctx, conn, "a", []byte("$2a$31$"+strings.Repeat(".", 53))),
			codes.InvalidArgument,
			"cost above",
		)
		for _, path := range []string{"authenticate", "user/add", "user/changepw"} {
			wantHTTP(
				t,
				c,
				mustValue(httpRequest(c, "POST /v3/auth/"+path, `{"name":"a","password":1234}`)),
				400,
				`"message":"flotilla: the body is not the JSON of this request"`,
			)
		}
	})
}

// The flood is measured by the number of its passwords that are checked meanwhile, which does not
// depend on the machine's speed. This runs on the real clock, because a computation takes no
// simulated time.
func TestAFloodOfWrongPasswordsDelaysNoOtherTenant(t *testing.T) {
	t.Parallel()
	ctx, c := t.Context(), etcdtest.Start(t, etcdtest.Options{Complete: true})
	c.Create("victim")
	enableAuth(t, c, "victim")
	enableAuth(t, c, "default")
	port := anotherPort(t, c, c.Node(1), etcd.Config{UnsafePlain: true})
	flood, stop := context.WithCancel(ctx)
	var flooders sync.WaitGroup
	defer flooders.Wait()
	defer stop()

	var checked atomic.Int64
	const connections, each = 8, 50
	for range connections {
		conn := port.Dial(t, "")
		for i := range each {
			flooders.Go(func() {
				for flood.Err() == nil {
					_, err := logIn(flood, conn, fmt.Sprintf("user-%d@victim", i), "wrong")
					if errors.Is(err, rpctypes.ErrGRPCAuthFailed) {
						checked.Add(1)
					}
				}
			})
		}
	}

	eventuallyEquals(t, nil, func() error {
		if checked.Load() < 2 {
			return errors.New("the flood has not begun")
		}
		return nil
	})
	before, conn := checked.Load(), port.Dial(t, "")
	wantError(t, tryPut(withToken(ctx, mustValue(logIn(ctx, conn, "root", passwordOf("root")))), conn, "k", "v"), nil)
	if n := checked.Load() - before; n > connections*each/4 {
		t.Errorf("a login and a put have waited for %d wrong passwords of another keyspace", n)
	}
}
