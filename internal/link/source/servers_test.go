package source_test

import (
	"bytes"
	"crypto/sha256"
	"crypto/x509"
	"encoding/pem"
	"flag"
	"fmt"
	"io"
	"net"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/link/source"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/etcd/etcdtest"
)

var etcdProgram = flag.String("etcd", "", "the program that TestEtcdAsASource starts")

func TestAKeyspaceAsASource(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		cluster, ca, dir := etcdtest.Simulate(t, etcdtest.Options{TLS: true}), etcdtest.NewAuthority(t, "clients"), t.TempDir()
		cluster.Create("prod")
		cluster.Trust("prod", ca)
		cluster.Trust("default", ca)
		ca.WriteDir(dir, "tls", ca.Issue("root"))
		c := connect(t, source.Config{Endpoints: []string{cluster.URL(1)}, Credentials: dir, Dial: cluster.DialTCP})
		wantError(t, errOf(c.Identify(t.Context())), source.Credentials, "ca.crt")

		serverCA := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cluster.CA.Certificate.Raw})
		writeFiles(t, dir, "etcd-ca.crt", string(serverCA), "server-name", "prod."+etcdtest.Domain)
		time.Sleep(3 * time.Second)
		if info, err := c.Identify(t.Context()); !info.Flotilla {
			t.Fatalf("got %v, %v", info, err)
		}
		tryHistory(t, c)
		tryLeases(t, c, 130)
		tryFence(t, c)

		writeFiles(t, dir, "server-name", "default."+etcdtest.Domain)
		time.Sleep(3 * time.Second)
		wantError(t, c.Fence(t.Context(), 1), source.Replaced, "cluster id")
	})
}

// TestEtcdAsASource runs three members with mTLS and Auth.
func TestEtcdAsASource(t *testing.T) {
	if *etcdProgram == "" {
		t.Skip("needs -etcd PATH")
	}
	ctx, ca := t.Context(), etcdtest.NewAuthority(t, "etcd")
	urls, members := startEtcd(t, ca)
	as := func(issuer *etcdtest.Authority, file, name string, files ...string) *source.Client {
		dir := writeFiles(t, t.TempDir(), files...)
		ca.WriteDir(dir, file, issuer.Issue(name))
		return connect(t, source.Config{Endpoints: urls, Credentials: dir})
	}
	byName, byPassword := as(ca, "apiserver-etcd-client", "root"), as(ca, "client", "nobody", "user", "root", "password", secret)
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
	check(t, forward(ctx, byName, pb.Auth_UserAdd_FullMethodName, &pb.AuthUserAddRequest{Name: "root", Password: secret}).Err)
	check(t, forward(ctx, byName, pb.Auth_UserGrantRole_FullMethodName, &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}).Err)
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
	tryHistory(t, byPassword)
	tryLeases(t, byPassword, 1000)
	tryFence(t, byPassword)
	if hash, err := byPassword.HashKV(ctx, 0); err != nil || hash.Leader {
		t.Errorf("got %+v, %v; want the hash of a follower", hash, err)
	}
	check(t, members[0].Process.Kill())
	awaitSource(t, byPassword)
	tryFence(t, byPassword)
}

func startEtcd(t *testing.T, ca *etcdtest.Authority) (urls []string, members []*exec.Cmd) {
	dir, port := t.TempDir(), testenv.PortBlock(t)
	ca.WriteDir(dir, "server", ca.Issue("server", func(c *x509.Certificate) { c.IPAddresses = []net.IP{{127, 0, 0, 1}} }))
	peer := func(i int) string { return fmt.Sprintf("http://127.0.0.1:%d", port+3+i) }
	for i := range 3 {
		url := fmt.Sprintf("https://127.0.0.1:%d", port+i)
		cmd := exec.CommandContext(t.Context(), *etcdProgram, "--name", fmt.Sprint(i), "--listen-client-urls", url, "--advertise-client-urls", url,
			"--listen-peer-urls", peer(i), "--initial-advertise-peer-urls", peer(i), "--initial-cluster", "0="+peer(0)+",1="+peer(1)+",2="+peer(2),
			"--cert-file=server.crt", "--key-file=server.key", "--trusted-ca-file=ca.crt", "--client-cert-auth", "--auth-token-ttl=2", "--bcrypt-cost=4")
		cmd.Dir = dir
		check(t, cmd.Start())
		t.Cleanup(func() { _ = cmd.Wait() })
		urls, members = append(urls, url), append(members, cmd)
	}
	return urls, members
}

func awaitSource(t *testing.T, c *source.Client) {
	for began := time.Now(); errOf(c.Revision(t.Context())) != nil; time.Sleep(200 * time.Millisecond) {
		if time.Since(began) > 30*time.Second {
			check(t, errOf(c.Revision(t.Context())))
		}
	}
}

// tryHistory needs a source at revision 1.
func tryHistory(t *testing.T, c *source.Client) {
	ctx := t.Context()
	for _, key := range []string{"a", "b", "c"} {
		check(t, put(ctx, c, key, 40<<10).Err)
	}
	if r := put(ctx, c, "large", 3<<20); r.Outcome != source.Rejected {
		t.Errorf("a request that is too large: %+v", r)
	}
	before, err := c.CompactRevision(ctx)
	check(t, err)
	check(t, forward(ctx, c, pb.KV_Compact_FullMethodName, &pb.CompactionRequest{Revision: 3}).Err)
	if after, err := c.CompactRevision(ctx); before != 0 || after != 3 {
		t.Errorf("compacted at %d, then at %d, %v", before, after, err)
	}
	if hash, err := c.HashKV(ctx, 4); hash.Compacted != 3 {
		t.Errorf("got %+v, %v", hash, err)
	}
	w, err := c.Watch(ctx, 2)
	if err == nil {
		_, err = w.Next()
	}
	wantError(t, err, source.Compacted, "revision 3")
	w, err = c.Watch(ctx, 4)
	check(t, err)
	defer w.Close()
	if events, err := w.Next(); len(events) != 1 || string(events[0].Kv.Key) != "c" {
		t.Errorf("got %d events, %v", len(events), err)
	}
	snapshot, err := c.Snapshot(ctx)
	check(t, err)
	defer snapshot.Close()
	file, err := io.ReadAll(snapshot)
	check(t, err)
	if sum := sha256.Sum256(file[:len(file)-sha256.Size]); !bytes.HasSuffix(file, sum[:]) {
		t.Error("the snapshot does not end with its checksum")
	}
}

func tryLeases(t *testing.T, c *source.Client, n int64) {
	ctx := t.Context()
	var ids, ttls []int64
	for id := int64(1); id <= n; id++ {
		check(t, forward(ctx, c, pb.Lease_LeaseGrant_FullMethodName, &pb.LeaseGrantRequest{ID: id, TTL: 5000 - id}).Err)
		ids, ttls = append(ids, id), append(ttls, 5000-id)
	}
	if got, _, err := c.Leases(ctx); !slices.Equal(got, ids) {
		t.Errorf("listed %v, %v", got, err)
	}
	began := time.Now()
	if got, err := c.Renew(ctx, append(ids, n+1)...); err != nil || !slices.Equal(got, append(ttls, 0)) {
		t.Errorf("renewed %v, %v", got, err)
	}
	t.Logf("renewed %d leases in %v", n, time.Since(began))
	if got, err := c.TimeToLive(ctx, n+1, 1); err != nil || got[0].Granted != 0 || got[1].Granted != ttls[0] {
		t.Errorf("got %+v, %v", got, err)
	}
}

func tryFence(t *testing.T, c *source.Client) {
	ctx := t.Context()
	check(t, c.Fence(ctx, 1<<63+1))
	check(t, c.Fence(ctx, 2))
	check(t, c.Lift(ctx, 2))
	check(t, c.Lift(ctx, 2))
	if alarms, err := c.Alarms(ctx); len(alarms) != 1 || alarms[0].MemberID != 1<<63+1 {
		t.Errorf("got %v, %v", alarms, err)
	}
	final, err := c.Revision(ctx)
	check(t, err)
	check(t, errOf(c.Auth(ctx)))
	if r := put(ctx, c, "k", 1); r.Outcome != source.Fenced {
		t.Errorf("under the fence: %+v", r)
	}
	check(t, c.Lift(ctx, 1<<63+1))
	if r := put(ctx, c, "k", 1); r.Revision != final+1 {
		t.Errorf("after revision %d: %+v", final, r)
	}
}
