//go:build e2e

package source_test

import (
	"crypto/x509"
	"flag"
	"fmt"
	"net"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/testutil/poll"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/etcd/etcdtest"
	"flotilla/server/link/source"
)

var etcdProgram = flag.String("etcd", "etcd", "the program that TestEtcdAsASource starts")

// TestEtcdAsASource runs three members with mTLS and Auth.
func TestEtcdAsASource(t *testing.T) {
	testenv.RequireProgram(t, *etcdProgram)
	ctx, ca := t.Context(), etcdtest.NewAuthority(t, "etcd")
	urls, members := startEtcd(t, ca)
	as := func(issuer *etcdtest.Authority, file, name string, files ...string) *source.Client {
		dir := writeFiles(t, t.TempDir(), files...)
		ca.WriteDir(dir, file, issuer.Issue(name))
		return connect(t, source.Config{Endpoints: urls, Credentials: dir})
	}
	byName := as(ca, "apiserver-etcd-client", "root")
	byPassword := as(ca, "client", "nobody", "user", "root", "password", secret)
	for _, m := range byName.Members() {
		awaitSource(t, m)
	}

	wantAuth := func(enabled bool) {
		for _, c := range []*source.Client{byName, byPassword} {
			check(t, errOf(c.Identify(ctx)))
			if auth, err := c.Auth(ctx); err != nil || auth.Enabled != enabled {
				t.Errorf("got %+v, %v; want Auth enabled: %v", auth, err, enabled)
			}
		}
	}
	wantAuth(false)
	check(
		t,
		forward(ctx, byName, pb.Auth_UserAdd_FullMethodName, &pb.AuthUserAddRequest{
			Name:     "root",
			Password: secret,
		}).Err,
	)
	grant := &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}
	check(t, forward(ctx, byName, pb.Auth_UserGrantRole_FullMethodName, grant).Err)
	check(t, forward(ctx, byName, pb.Auth_AuthEnable_FullMethodName, &pb.AuthEnableRequest{}).Err)
	wantAuth(true)
	if access, err := byPassword.Access(ctx); !slices.Equal(access.Users["root"], []string{"root"}) {
		t.Errorf("got %v, %v", access, err)
	}

	for want, c := range map[string]*source.Client{
		"the role root":     as(ca, "client", "nobody"),
		"user and password": as(ca, "client", "root", "user", "root", "password", secret+"x"),
		"needs client.crt":  as(ca, "unusual", "root"),
		"does not accept":   as(etcdtest.NewAuthority(t, "other"), "client", "root"),
		"server-name":       as(ca, "client", "root", "server-name", "elsewhere"),
	} {
		wantError(t, errOf(c.Identify(ctx)), source.Credentials, want)
	}

	plain := connect(t, source.Config{Endpoints: []string{strings.TrimPrefix(urls[0], "https://")}})
	wantError(t, errOf(plain.Identify(ctx)), source.Unreachable, "use https://")
	time.Sleep(4 * time.Second) // the token expires
	checkHistory(t, byPassword)
	checkLeases(t, byPassword, 1000)
	checkFence(t, byPassword)
	checkSettings(t, byPassword)
	if v2, err := byName.V2(ctx); v2 != source.V2Off || err != nil {
		t.Errorf("API v2: %v, %v", v2, err)
	}

	if hash, err := byPassword.HashKV(ctx, 0); err != nil || hash.Leader {
		t.Errorf("got %+v, %v; want the hash of a follower", hash, err)
	}
	check(t, members[0].Process.Kill())
	awaitSource(t, byPassword)
	checkFence(t, byPassword)
}

func startEtcd(t *testing.T, ca *etcdtest.Authority) (urls []string, members []*exec.Cmd) {
	dir, port := t.TempDir(), testenv.PortBlock(t)
	ca.WriteDir(dir, "server", ca.Issue("server", func(c *x509.Certificate) {
		c.IPAddresses = []net.IP{{127, 0, 0, 1}}
	}))
	peer := func(i int) string { return fmt.Sprintf("http://127.0.0.1:%d", port+3+i) }
	for i := range 3 {
		url := fmt.Sprintf("https://127.0.0.1:%d", port+i)
		cmd := exec.CommandContext(
			t.Context(),
			*etcdProgram,
			"--name",
			fmt.Sprint(i),
			"--listen-client-urls",
			url,
			"--advertise-client-urls",
			url,
			"--listen-peer-urls",
			peer(i),
			"--initial-advertise-peer-urls",
			peer(i),
			"--initial-cluster",
			"0="+peer(0)+",1="+peer(1)+",2="+peer(2),
			"--cert-file=server.crt",
			"--key-file=server.key",
			"--trusted-ca-file=ca.crt",
			"--client-cert-auth",
			"--auth-token-ttl=2",
			"--bcrypt-cost=4",
		)
		cmd.Dir = dir
		check(t, cmd.Start())
		t.Cleanup(func() { _ = cmd.Wait() })
		urls, members = append(urls, url), append(members, cmd)
	}
	return urls, members
}

func awaitSource(t *testing.T, c *source.Client) {
	poll.Every(200*time.Millisecond).For(30*time.Second).Must(t, func() error { return errOf(c.Revision(t.Context())) })
}
