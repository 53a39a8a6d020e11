//go:build integration

package etcd_test

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"

	"flotilla/internal/testutil/admintest"
	"flotilla/internal/testutil/etcdcaller"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

// twoTenants is a node with the keyspaces prod, staging and default, and its log.
type twoTenants struct {
	namedKeyspaces
	logFile string
}

func startTwoTenants(t *testing.T, certificateDir string) twoTenants {
	log := mustValue(os.Create(filepath.Join(t.TempDir(), "log")))
	t.Cleanup(func() { _ = log.Close() })
	c := asNamed(t, etcdtest.Simulate(t, etcdtest.Options{TLS: true, Server: func(c *etcd.Config) {
		c.Passwords, c.CertificateDir = true, certificateDir
		c.Logger = slog.New(slog.NewTextHandler(log, nil))
	}}))
	c.add("prod", "staging", "default")
	return twoTenants{c, log.Name()}
}

func (c twoTenants) log() string { return string(mustValue(os.ReadFile(c.logFile))) }

// send makes a request with its own Host header, over a new connection to the host dialled.
func (c twoTenants) send(conf *tls.Config, dialled string, r *http.Request) (code int, body string) {
	transport := &http.Transport{DialContext: etcdcaller.At(c.Cluster, c.Node(1).Addr, conf).DialHTTP1(dialled)}
	defer transport.CloseIdleConnections()
	response := mustValue(transport.RoundTrip(r))
	defer response.Body.Close()
	return response.StatusCode, string(mustValue(io.ReadAll(response.Body)))
}

func putAt(host string) *http.Request {
	return mustValue(http.NewRequest(http.MethodPost, "http://"+host+"/v3/kv/put", strings.NewReader(`{"key":"aw=="}`)))
}

func namesBoth(text string) bool {
	return strings.Contains(text, "prod") && strings.Contains(text, "staging")
}

func TestACertificateIsRefusedAtTheHostOfAnotherKeyspace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, ca := startTwoTenants(t, ""), etcdtest.NewAuthority(t, "theirs")
		c.Trust("prod", ca)
		for name, conf := range map[string]*tls.Config{
			"tenant":     c.ClientTLS(tenantOf("prod")),
			"proxy":      c.ClientTLS(pki.Rights{Scope: pki.ScopeProxy, Keyspace: "prod"}),
			"trusted CA": c.ForeignTLS(ca, "app"),
		} {
			port := etcdcaller.At(c.Cluster, c.Node(1).Addr, conf)
			for _, protocol := range etcdcaller.Protocols {
				conn := protocol.Connect(t, port, "staging.etcd.test")
				err := conn.Call(etcdcaller.RangeMethod, "", everyKey(), &pb.RangeResponse{})
				if !namesBoth(fmt.Sprint(err)) {
					t.Errorf("%s over %s gets %v", name, protocol.Name, err)
				}
			}
			wantCode(t, errOf(idleStream(t.Context(), port.Dial(t, "staging.etcd.test"))), codes.PermissionDenied, "staging")
			for _, host := range []string{"", "prod.etcd.test", "balancer.etcd.test"} {
				c.wantKeyspace(conf, host, "", "prod")
			}
		}
		if !strings.Contains(c.log(), "the certificate names prod, but the host name names staging") {
			t.Errorf("the log has %s", c.log())
		}
	})
}

// A client or a proxy may send the requests for several hosts over one connection.
func TestTheHostHeaderMustAgreeWithTheConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca, dir := etcdtest.NewAuthority(t, "shared"), t.TempDir()
		ca.WriteDir(dir, "staging", ca.Issue("server", func(x *x509.Certificate) { x.DNSNames = []string{"old.example"} }))
		c := startTwoTenants(t, dir)
		c.Trust("prod", ca)
		c.Trust("staging", ca)
		all, tenant, foreign := c.ClientTLS(pki.AllRights()), c.ClientTLS(tenantOf("prod")), c.ForeignTLS(ca, "app")
		tenant.RootCAs.AddCert(ca.Certificate)
		for i, x := range []struct {
			conf            *tls.Config
			dialled, header string
			want            int
		}{
			{all, "prod.etcd.test", "STAGING.etcd.test.:2379", http.StatusForbidden},
			{all, "prod.etcd.test", "old.example", http.StatusForbidden},
			{foreign, "prod.etcd.test", "staging.etcd.test", http.StatusForbidden},
			{foreign, "", "staging.etcd.test", http.StatusForbidden},
			{tenant, "", "staging.etcd.test", http.StatusForbidden},
			{tenant, "old.example", "prod.etcd.test", http.StatusForbidden},
			{all, "prod.etcd.test", "upstream", http.StatusOK},
			{all, "prod.etcd.test", "192.0.2.1:2379", http.StatusOK},
			{tenant, "", "prod.etcd.test", http.StatusOK},
		} {
			code, body := c.send(x.conf, x.dialled, putAt(x.header))
			if code != x.want || code != http.StatusOK && !namesBoth(body) {
				t.Errorf("row %d: status %d, want %d: %s", i, code, x.want, body)
			}
		}

		// The header chooses nothing, but its request must not land in the default keyspace either.
		if code, body := c.send(all, "", putAt("staging.etcd.test")); code != http.StatusForbidden {
			t.Errorf("at an address: status %d: %s", code, body)
		}
	})
}

func TestOnlyTheLogNamesTheKeyspacesOfACallerWithoutACertificate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startTwoTenants(t, "")
		c.SetOpen("prod", true)
		_, missing := c.send(c.AnonymousTLS(), "missing.etcd.test", putAt("missing.etcd.test"))
		_, refused := c.send(c.AnonymousTLS(), "prod.etcd.test", putAt("staging.etcd.test"))
		if refused != missing || !namesBoth(c.log()) {
			t.Errorf("the caller gets %s, and the log has %s", refused, c.log())
		}

		conn := etcdcaller.At(c.Cluster, c.Node(1).Addr, c.AnonymousTLS()).Dial(t, "prod.etcd.test")
		_, err := logIn(t.Context(), conn, "app@staging", "any")
		if err == nil || strings.Contains(err.Error(), "prod") {
			t.Errorf("a login gets %v", err)
		}
		if !strings.Contains(c.log(), "the login names staging, but the host name names prod") {
			t.Errorf("the log has %s", c.log())
		}
	})
}

func TestALoginForAnotherKeyspaceIsToldBothNames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, c := t.Context(), startTwoTenants(t, "")
		tenant := c.ClientTLS(tenantOf("prod"))
		conn := etcdcaller.At(c.Cluster, c.Node(1).Addr, tenant).Dial(t, "")
		token := mustValue(logIn(ctx, c.Dial(1, "staging"), "app@staging", "any"))
		for _, auth := range []string{"off", "on"} {
			if auth == "on" {
				enableAuth(t, c.Cluster, "prod")
			}
			scrape := mustValue(http.NewRequest(http.MethodGet, "http://etcd.test/metrics", nil))
			scrape.SetBasicAuth("app@staging", "any")
			_, scraped := c.send(tenant, "", scrape)
			for what, got := range map[string]any{
				"login":  errOf(logIn(ctx, conn, "app@staging", "any")),
				"token":  tryPut(withToken(ctx, token), conn, "k", "v"),
				"scrape": scraped,
			} {
				if !namesBoth(fmt.Sprint(got)) {
					t.Errorf("with Auth %s, a %s gets %.200v", auth, what, got)
				}
			}
		}

		// A suffix that is no keyspace may be a part of a password.
		if _, err := logIn(ctx, conn, "app@secret", "any"); err == nil || strings.Contains(c.log(), "secret") {
			t.Errorf("the login gets %v, and the log has %s", err, c.log())
		}
	})
}

func TestAnOpenConnectionLearnsOfTheKeyspaceOfItsHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, c := t.Context(), startNamed(t, "prod")
		conn := c.Dial(1, "staging", etcdtest.WithTLS(c.ClientTLS(tenantOf("prod"))))
		wantError(t, tryPut(ctx, conn, "k", "v"), nil)
		c.Create("staging")
		wantCode(t, tryPut(ctx, conn, "k", "v"), codes.PermissionDenied, "staging")
		wantError(t, c.admin.DeleteKeyspace(ctx, "staging"), nil)
		wantError(t, admintest.Of(c.Node(1).Host).ForgetKeyspaceName(ctx, "staging"), nil)
		wantError(t, tryPut(ctx, conn, "k", "v"), nil)
	})
}

func TestANodeThatLagsKnowsTheKeyspaceOfAHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 3, TLS: true, RoundTrip: 20 * time.Millisecond})
		c.Create("prod")
		meta, _ := c.Node(1).Host.Replica(wire.MetadataGroup)
		follower := meta.Leader%3 + 1
		conn := c.Dial(follower, "staging", etcdtest.WithTLS(c.ClientTLS(tenantOf("prod"))))
		conn.Connect()
		time.Sleep(time.Second)

		var creation sync.WaitGroup
		defer creation.Wait()
		leader := c.Node(meta.Leader).Host
		creation.Go(func() { mustValue(leader.Admin().CreateKeyspace(ctx, "staging")) })
		for view := range leader.Topology(ctx) {
			if _, exists := view.Keyspace("staging"); exists {
				break
			}
		}
		wantCode(t, tryPut(ctx, conn, "k", "v"), codes.PermissionDenied, "staging")
	})
}

func TestTheHostOfADeletedKeyspaceStillDisagrees(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startTwoTenants(t, "")
		etcdcaller.AddHostNames(t, c.Cluster, 1, "staging.test")
		ofProd := c.ClientTLS(tenantOf("prod"))
		must(t, c.admin.DeleteKeyspace(t.Context(), "staging"))
		c.wantKeyspace(ofProd, "staging.etcd.test", "", "")
		// A host that the certificate lists may be a load balancer's.
		c.wantKeyspace(ofProd, "staging.test", "", "prod")
		must(t, admintest.Of(c.Node(1).Host).ForgetKeyspaceName(t.Context(), "staging"))
		c.wantKeyspace(ofProd, "staging.etcd.test", "", "prod")
	})
}
