//go:build integration

package etcd_test

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"flotilla/internal/testutil/etcdcaller"
	"flotilla/quictransport/pki"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

// wantNotice checks that the findings of node 1 contain want, or that there are none if want
// is empty.
func wantNotice(t *testing.T, c *etcdtest.Cluster, want string) {
	t.Helper()
	found := c.Node(1).Server.Findings()
	if !strings.Contains(fmt.Sprint(found), want) || want == "" && len(found) > 0 {
		t.Errorf("findings %v, want %q", found, want)
	}
}

func TestLockedOutPasswordsAreReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := mustValue(os.Create(filepath.Join(t.TempDir(), "log")))
		defer log.Close()
		c := etcdtest.Simulate(t, etcdtest.Options{TLS: true, Server: func(c *etcd.Config) {
			c.Passwords, c.Logger = true, slog.New(slog.NewTextHandler(log, nil))
		}})
		enableAuth(t, c, "default")
		ctx, owner := t.Context(), pb.NewAuthClient(c.Dial(1, "default"))
		tenant := etcdcaller.At(c, c.Node(1).Addr, c.AnonymousTLS()).Dial(t, "")
		mustValue(owner.AuthDisable(ctx, &pb.AuthDisableRequest{}))
		wantNotice(t, c, "")
		for range 2 {
			wantError(t, errOf(logIn(ctx, tenant, "root", passwordOf("root"))), rpctypes.ErrGRPCAuthFailed)
		}

		wantNotice(t, c, "keyspace default had Auth off")
		logged := string(mustValue(os.ReadFile(log.Name())))
		if strings.Count(logged, "etcdctl auth enable") != 2 {
			t.Errorf("want one line for the auth disable and one for both logins: %s", logged)
		}
		mustValue(owner.AuthEnable(ctx, &pb.AuthEnableRequest{}))
		mustValue(logIn(ctx, tenant, "root", passwordOf("root")))
		wantNotice(t, c, "")
	})
}

func TestAProxyWithAnOldCertificateIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := passwordCluster(t)
		enableAuth(t, c, "default")
		logInOver := func(config *tls.Config) {
			mustValue(logIn(t.Context(), c.Dial(1, "default", etcdtest.WithTLS(config)), "root", passwordOf("root")))
		}
		proxy := c.ClientTLS(pki.Rights{Scope: pki.ScopeProxy, Keyspace: "default"})
		logInOver(proxy)
		logInOver(c.ClientTLS(tenantOf("default")))
		wantNotice(t, c, "")

		// Version 0.3 gave a tenant's certificate no common name.
		dir, old := filepath.Join(t.TempDir(), "ca"), c.ClientTLS(tenantOf("default"))
		wantError(t, c.CA.WriteDir(dir), nil)
		ca := mustValue(tls.LoadX509KeyPair(filepath.Join(dir, pki.CAFile), filepath.Join(dir, pki.CAKeyFile)))
		leaf := old.Certificates[0].Leaf
		leaf.RawSubject = proxy.Certificates[0].Leaf.RawSubject
		old.Certificates[0].Certificate[0] = mustValue(
			x509.CreateCertificate(rand.Reader, leaf, c.CA.Certificate, leaf.PublicKey, ca.PrivateKey),
		)
		logInOver(old)
		wantNotice(t, c, "serial "+leaf.SerialNumber.Text(16))
		// it keeps its rights
		wantError(t, tryPut(t.Context(), c.Dial(1, "default", etcdtest.WithTLS(old)), "k", "v"), nil)
	})
}
