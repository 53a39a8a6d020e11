//go:build integration

package etcd_test

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/testutil/admintest"
	"flotilla/internal/testutil/etcdcaller"
	"flotilla/quictransport/pki"
	"flotilla/server/audit"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

func TestTheBrowserShowsNoMoreThanTheEtcdPort(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{TLS: true})
		c.Create("locked")
		for _, keyspace := range []string{"default", "locked"} {
			wantError(t, tryPut(t.Context(), c.Dial(1, keyspace), "ann/k", "secret"), nil)
		}

		enableAuth(t, c, "locked", "ann")
		serve := func(cfg etcd.Config) *etcd.Server {
			s := mustValue(etcd.Serve(c.Listen(), c.Node(1).Keyspaces, cfg))
			t.Cleanup(func() { _ = s.Close(t.Context()) })
			return s
		}
		certs, passwords, plain, unsafe := c.Node(1).Server, serve(
			etcd.Config{Passwords: true},
		), serve(etcd.Config{Plain: true}), serve(
			etcd.Config{UnsafePlain: true},
		)
		type edit = func(*http.Request)
		presenting := func(cert tls.Certificate) edit {
			return func(r *http.Request) {
				r.RemoteAddr, r.TLS = "192.0.2.1:1", &tls.ConnectionState{
					PeerCertificates: []*x509.Certificate{mustValue(x509.ParseCertificate(cert.Certificate[0]))},
				}
			}
		}
		withRights := func(rights pki.Rights) edit { return presenting(c.ClientTLS(rights).Certificates[0]) }
		header := func(name, value string) edit { return func(r *http.Request) { r.Header.Set(name, value) } }
		local := func(*http.Request) {}
		remote := func(r *http.Request) { r.RemoteAddr = "192.0.2.1:1" }
		ofOtherCA := mustValue(mustValue(pki.CreateCA("test")).IssueClientWithRights("test", pki.AllRights(), time.Hour))
		forged := presenting(mustValue(ofOtherCA.Credentials()).Certificate)
		ann := header(
			"Keyspace-Token",
			etcdcaller.Browse(passwords, "locked/login", `{"name":"ann","password":"password of ann"}`).Token,
		)
		for i, row := range []struct {
			port    *etcd.Server
			caller  edit
			path    string
			refusal string
		}{
			{certs, local, "default/keys", "needs a client certificate"},
			{certs, ann, "locked/keys?prefix=ann/", "needs a client certificate"},
			{certs, withRights(pki.AllRights()), "locked/keys", ""},
			{certs, withRights(pki.Rights{Scope: pki.ScopeCluster, ReadOnly: true}), "default/history?key=ann/k", ""},
			{certs, withRights(pki.Rights{Scope: pki.ScopeMetrics}), "default/keys", "may not"},
			{certs, withRights(pki.Rights{Scope: pki.ScopeKeyspace, Keyspace: "default"}), "locked/keys", "different keyspaces"},
			{certs, forged, "default/keys", "flotilla: "},
			{passwords, local, "default/keys", "user name is empty"},
			{passwords, local, "locked/history?key=ann/k", "user name is empty"},
			{passwords, ann, "locked/keys?prefix=ann/", ""},
			{passwords, ann, "locked/keys", "permission denied"},
			{passwords, ann, "locked/history?key=bob/k", "permission denied"},
			{passwords, ann, "default/keys?prefix=ann/", "invalid auth token"},
			{passwords, remote, "locked/keys", "plain HTTP"},
			{plain, local, "default/keys", ""},
			{plain, local, "locked/keys", "user name is empty"},
			{plain, remote, "default/keys", "only its own machine"},
			{plain, withRights(pki.AllRights()), "default/keys", "only its own machine"},
			{plain, header("X-Forwarded-For", "192.0.2.1"), "default/keys", "only its own machine"},
			{plain, func(r *http.Request) { r.Host = "rebound.example" }, "default/keys", "only its own machine"},
			{unsafe, local, "default/keys", "user name is empty"},
		} {
			got := etcdcaller.Browse(row.port, row.path, "", row.caller)
			if !strings.Contains(got.Message, row.refusal) || (len(got.Keys) == 1) != (row.refusal == "") {
				t.Errorf("row %d: got %+v, want %q", i, got, row.refusal)
			}
			if keyspace, listsAll := strings.CutSuffix(row.path, "/keys"); listsAll {
				got = etcdcaller.Browse(row.port, keyspace+"/diagnosis", "", row.caller)
				if !strings.Contains(got.Message, row.refusal) ||
					(len(got.Space.Prefixes.Rows) == 1) != (row.refusal == "") {
					t.Errorf("row %d: the diagnosis is %+v, want %q", i, got, row.refusal)
				}
			}
		}

		got := etcdcaller.Browse(passwords, "locked/login", `{"name":"ann","password":"wrong"}`)
		if got.Token != "" || !strings.Contains(got.Message, "authentication failed") {
			t.Errorf("with a wrong password: %+v", got)
		}
	})
}

func TestTheBrowserPagesThroughKeysAndVersions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{})
		ctx, conn, s := t.Context(), c.Dial(1, "default"), c.Node(1).Server
		for i := range 12 { // revisions 2 to 13
			wantError(t, tryPut(ctx, conn, "k", fmt.Sprint(i)), nil)
		}

		for i := range 51 {
			wantError(t, tryPut(ctx, conn, "\xff"+string([]byte{byte(i)}), ""), nil)
		}
		wantError(t, tryPut(ctx, conn, "large", strings.Repeat("v", 1<<20)), nil)
		first := etcdcaller.Browse(s, "default/keys?prefix=%ff", "")
		rest := etcdcaller.Browse(s, "default/keys?prefix=%ff&from="+url.QueryEscape(string(first.Next)), "")
		if len(first.Keys) != 50 || len(rest.Keys) != 1 || string(rest.Keys[0].Key) != "\xff\x32" || rest.Next != nil {
			t.Errorf("%d keys, then %+v", len(first.Keys), rest)
		}

		k := etcdcaller.Browse(s, "default/history?key=large", "").Keys[0]
		if len(k.Value) != 32<<10 || k.ValueBytes != 1<<20 {
			t.Errorf("%d bytes of %d", len(k.Value), k.ValueBytes)
		}

		versions := func(revision int) string {
			page := etcdcaller.Browse(s, fmt.Sprint("default/history?key=k&revision=", revision), "")
			var text strings.Builder
			for _, k := range page.Keys {
				text.WriteString(string(k.Value) + " ")
			}
			return fmt.Sprint(text.String(), page.Older, page.Compacted)
		}
		wantError(t, equal(versions(0), "11 10 9 8 7 6 5 4 3 2 3 false"), nil)
		wantError(t, equal(versions(3), "1 0 0 false"), nil)
		mustValue(pb.NewKVClient(conn).Compact(ctx, &pb.CompactionRequest{Revision: 12}))
		wantError(t, equal(versions(0), "11 10 0 true"), nil)
	})
}

func TestTheBrowserRefusesWhoHasLostAccessAndIsAudited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, dir := t.Context(), t.TempDir()
		log := mustValue(audit.Open(dir, audit.Options{}))
		c := etcdtest.Simulate(t, etcdtest.Options{
			TLS:    true,
			Server: func(c *etcd.Config) { c.Passwords, c.Audit = true, log },
		})
		s, admin := c.Node(1).Server, admintest.Of(c.Node(1).Host)
		c.Create("a")
		leaf := c.ClientTLS(pki.AllRights()).Certificates[0].Leaf
		withCertificate := func(r *http.Request) {
			r.TLS = &tls.ConnectionState{PeerCertificates: []*x509.Certificate{leaf}}
		}
		refused := func(got etcdcaller.BrowserResponse, want string) {
			t.Helper()
			if !strings.Contains(got.Message, want) {
				t.Errorf("got %+v, want %q", got, want)
			}
		}
		refused(etcdcaller.Browse(s, "a/login", `{"name":"secret","password":"secret"}`), "authentication failed")
		fromAfar := func(r *http.Request) { r.RemoteAddr = "192.0.2.1:1" }
		refused(etcdcaller.Browse(s, "a/keys", "", fromAfar), "plain HTTP")
		wantError(t, admin.Lifecycle.SetSuspended(ctx, "a", true), nil)
		refused(etcdcaller.Browse(s, "a/keys", "", withCertificate), "suspended")
		refused(etcdcaller.Browse(s, "a/history?key=secret", "", withCertificate), "suspended")
		wantError(t, admin.Revoke(ctx, certauth.RevocationOf(leaf)), nil)
		refused(etcdcaller.Browse(s, "default/keys", "", withCertificate), "was revoked")
		wantError(t, log.Close(), nil)
		want := []string{
			`"login","action":"Authenticate","keyspace":"a","port":"http"`,
			`"refusal","action":"connect","port":"http","from":"192.0.2.1:1".*plain HTTP`,
			`"refusal","action":"Range","keyspace":"a","port":"http".*suspended`,
			`"refusal","action":"Range","keyspace":"a","port":"http".*suspended`,
			`"refusal","action":"connect","port":"http".*"role":"all","serial".*was revoked`,
		}
		text := string(mustValue(os.ReadFile(filepath.Join(dir, "access.jsonl"))))
		if !regexp.MustCompile(`^.*`+strings.Join(want, `.*\n.*`)+`.*\n$`).MatchString(text) ||
			strings.Contains(text, "secret") {
			t.Errorf("the audit log has:\n%s", text)
		}
	})
}
