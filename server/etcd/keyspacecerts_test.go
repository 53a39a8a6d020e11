//go:build integration

package etcd_test

import (
	"crypto/x509"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/testutil/etcdcaller"
	"flotilla/quictransport/pki"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

func TestAKeyspacesOwnServerCertificateLeadsOnlyToIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca, dir := etcdtest.NewAuthority(t, "theirs"), t.TempDir()
		issue := func(keyspace string, hosts ...string) {
			ca.WriteDir(dir, keyspace, ca.Issue("server", func(x *x509.Certificate) { x.DNSNames = hosts }))
		}
		issue("a", "Old.Example", "old.example", "*.pods.example", "shared.example", "b.etcd.test", "a.etcd.test")
		issue("b", "a.other.example", "shared.example")
		issue("unborn", "unborn.example")
		cluster := etcdtest.Simulate(t, etcdtest.Options{
			TLS:    true,
			Server: func(c *etcd.Config) { c.CertificateDir = dir },
		})
		c, server := namedKeyspaces{Cluster: cluster, t: t}, cluster.Node(1).Server
		for _, name := range []string{"a", "b"} {
			c.Create(name)
			wantError(
				t,
				tryPut(
					t.Context(),
					dialAs(cluster, c.ClientTLS(pki.Rights{Scope: pki.ScopeKeyspace, Keyspace: name}), etcdtest.Domain),
					etcdcaller.NameKey,
					name,
				),
				nil,
			)
		}

		wantFinding := func(text string) {
			t.Helper()
			if got := fmt.Sprint(server.Findings()); !strings.Contains(got, text) {
				t.Errorf("no finding says %q: %s", text, got)
			}
		}
		unchanged := c.ForeignTLS(ca, "app")
		unchanged.RootCAs = x509.NewCertPool()
		unchanged.RootCAs.AddCert(ca.Certificate)
		c.Trust("a", ca)
		c.wantKeyspace(unchanged, "unborn.example", "", "")
		c.wantKeyspace(unchanged, "a.other.example", "", "")
		c.Trust("b", ca)
		for host, keyspace := range map[string]string{
			"old.example":         "a",
			"etcd-0.pods.example": "a",
			"a.etcd.test":         "a",
			"a.other.example":     "b",
			"shared.example":      "",
		} {
			c.wantKeyspace(unchanged, host, "", keyspace)
		}

		c.wantKeyspace(c.ClientTLS(pki.AllRights()), "b.etcd.test", "", "b")
		wantFinding(`clients dial "shared.example"`)

		wantError(t, os.WriteFile(filepath.Join(dir, "a.key"), []byte("half a key"), 0o600), nil)
		ca.WriteDir(dir, "b", ca.Issue("server", func(x *x509.Certificate) {
			x.DNSNames, x.NotBefore, x.NotAfter = []string{"new.example"}, time.Now().Add(-time.Hour), time.Now().Add(
				10*time.Minute,
			)
		}))
		wantError(t, server.ReloadCertificateDir(), nil)
		for host, keyspace := range map[string]string{
			"shared.example":  "a",
			"new.example":     "b",
			"a.other.example": "",
		} {
			c.wantKeyspace(unchanged, host, "", keyspace)
		}
		wantFinding("a.key")
		wantFinding("has expired, for keyspace b")
	})
}
