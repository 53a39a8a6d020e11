//go:build integration

package etcd_test

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"

	"flotilla/internal/inside"
	"flotilla/quictransport/pki"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

// presenting returns a client that presents cert, whatever the server asks for.
func presenting(c *etcdtest.Cluster, cert tls.Certificate) *tls.Config {
	conf := c.AnonymousTLS()
	conf.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &cert, nil }
	return conf
}

func withURI(uri string) func(*x509.Certificate) {
	return func(c *x509.Certificate) { c.URIs = []*url.URL{mustValue(url.Parse(uri))} }
}

// This runs on real sockets, because the alert of a failed handshake must reach the client before
// TCP closes.
func TestTLS12NeedsStrongCiphers(t *testing.T) {
	t.Parallel()
	c := etcdtest.Start(t, etcdtest.Options{Complete: true, TLS: true})
	put := func(version, suite uint16) error {
		conf := c.ClientTLS(tenantOf("default"))
		conf.MinVersion = version
		conf.MaxVersion = version
		conf.CipherSuites = []uint16{suite}
		return tryPut(t.Context(), dialAs(c, conf, etcdtest.Domain), "k", "v")
	}
	wantError(t, put(tls.VersionTLS12, tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256), nil)
	wantCode(t, put(tls.VersionTLS12, tls.TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA), codes.Unavailable, "handshake failure")
	wantCode(t, put(tls.VersionTLS11, tls.TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA), codes.Unavailable, "protocol version")
}

func TestRejectedClientLearnsWhy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{TLS: true})
		ca := etcdtest.NewAuthority(t, "etcd-ca")
		c.Trust("default", ca)
		c.SetOpen("default", true) // which means nothing at a port without Passwords
		bare := ca.Intermediate("between").Issue("app")
		bare.Certificate = bare.Certificate[:1]
		long := ca.Issue("app")
		for range 8 {
			long.Certificate = append(long.Certificate, ca.Certificate.Raw)
		}

		expired, dir := mustValue(c.CA.IssueClient("test", -time.Minute)), t.TempDir()
		wantError(t, expired.WriteDir(dir), nil)
		for why, conf := range map[string]*tls.Config{
			"no client certificate was shown": c.AnonymousTLS(),
			"CN=etcd-ca":                      c.ForeignTLS(etcdtest.NewAuthority(t, "etcd-ca"), "app"),
			"intermediate":                    presenting(c, bare),
			"more than 7":                     presenting(c, long),
			"expired on": c.ForeignTLS(ca, "app", func(x *x509.Certificate) {
				x.NotAfter = time.Now().Add(-time.Minute)
			}),
			"not valid before": c.ForeignTLS(ca, "app", func(x *x509.Certificate) {
				x.NotBefore = time.Now().Add(time.Hour)
			}),
			"lacks clientAuth": c.ForeignTLS(ca, "app", func(x *x509.Certificate) {
				x.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}
			}),
			"flotilla://test/client": presenting(c, mustValue(
				tls.LoadX509KeyPair(filepath.Join(dir, "client.crt"), filepath.Join(dir, "client.key")),
			)),
			"another cluster": presenting(
				c,
				mustValue(mustValue(c.CA.IssueClient("other", time.Hour)).Credentials()).Certificate,
			),
		} {
			wantCode(t, tryPut(t.Context(), dialAs(c, conf, etcdtest.Domain), "k", "v"), codes.Unauthenticated, why)
			client := c.HTTPClient(conf)
			for _, route := range []string{"POST /v3/kv/range", "GET /version"} {
				response := mustValue(client.Do(mustValue(httpRequest(c, route, "{}"))))
				text := string(mustValue(io.ReadAll(response.Body)))
				if response.Body.Close() != nil ||
					response.StatusCode != http.StatusUnauthorized ||
					!strings.Contains(text, why) {
					t.Errorf("%s: %s %s, want %q", route, response.Status, text, why)
				}
			}
		}

		// Another node may know this CA already, so the client must not take this one for a working
		// connection.
		rotated := mustValue(mustValue(mustValue(pki.CreateCA("test")).IssueClient("test", time.Hour)).Credentials())
		wantCode(
			t,
			tryPut(t.Context(), dialAs(c, presenting(c, rotated.Certificate), etcdtest.Domain), "k", "v"),
			codes.Unavailable,
			"bad certificate",
		)
	})
}

func TestTrustedCertificateReachesItsKeyspaceOnly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		c := etcdtest.Simulate(t, etcdtest.Options{TLS: true})
		ca := etcdtest.NewAuthority(t, "etcd-ca")
		for _, name := range []string{"default", "a", "b"} {
			c.Create(name)
			wantError(t, tryPut(ctx, c.Dial(1, name), "name", name), nil)
		}

		between := etcdtest.NewAuthority(t, "root").Intermediate("between")
		c.Trust("a", ca)
		c.Trust("a", between)
		c.Trust("b", etcdtest.NewAuthority(t, "etcd-ca"))
		for name, conf := range map[string]*tls.Config{
			"only a common name": c.ForeignTLS(ca, "app"),
			"no common name": c.ForeignTLS(ca, "", func(x *x509.Certificate) {
				x.Subject.Organization = []string{"proxy"}
			}),
			"through intermediate": c.ForeignTLS(ca.Intermediate("one").Intermediate("two"), "app"),
			"trusted intermediate": c.ForeignTLS(between, "app"),
			"imitated role":        c.ForeignTLS(ca, "app", withURI("flotilla://test/client")),
			"imitated tenant":      c.ForeignTLS(ca, "app", withURI("flotilla://test/client/keyspace/b")),
			"imitated node":        c.ForeignTLS(ca, "app", withURI("flotilla://test/node/1")),
		} {
			for _, host := range []string{c.Node(1).Addr, "a.etcd.test", "b.etcd.test"} {
				got, err := pb.NewKVClient(dialAs(c, conf, host)).Range(ctx, everyKey())
				if (err != nil) != (host == "b.etcd.test") || err == nil && string(got.Kvs[0].Value) != "a" {
					t.Errorf("%s at %s: %v, %v", name, host, got, err)
				}
			}
		}

		err := inside.Admin(c.Node(1).Host).TrustAuthorities(ctx, "a", c.CA.Certificate)
		if !strings.Contains(fmt.Sprint(err), "own CA") {
			t.Errorf("trust in the cluster's CA: %v", err)
		}
	})
}

func TestRevokingAccessClosesItsConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, ca := t.Context(), etcdtest.NewAuthority(t, "shared")
		c := etcdtest.Simulate(t, etcdtest.Options{TLS: true, Server: func(c *etcd.Config) { c.Passwords = true }})
		stream := func(keyspace string, conf *tls.Config) pb.Lease_LeaseKeepAliveClient {
			return mustValue(idleStream(ctx, c.Dial(1, keyspace, etcdtest.WithTLS(conf))))
		}
		keepAlive := func(s pb.Lease_LeaseKeepAliveClient) error {
			_ = s.Send(&pb.LeaseKeepAliveRequest{ID: 1}) // Recv has the error
			return errOf(s.Recv())
		}
		wantDisconnected := func(s pb.Lease_LeaseKeepAliveClient) {
			t.Helper()
			eventuallyEquals(t, io.EOF, func() error {
				if keepAlive(s) != nil {
					return io.EOF
				}
				return nil
			})
		}
		for _, name := range []string{"a", "b", "gone"} {
			c.Create(name)
			c.Trust(name, ca)
			c.SetOpen(name, true)
		}

		trusted := stream("a", c.ForeignTLS(ca, "app"))
		open := stream("a", c.AnonymousTLS())
		otherOpen := stream("b", c.AnonymousTLS())
		wantError(t, c.Node(1).Host.Admin().DeleteKeyspace(ctx, "gone"), nil)
		c.SetOpen("a", false)
		wantDisconnected(open)
		wantError(t, keepAlive(trusted), nil)
		c.Distrust("a")
		wantDisconnected(trusted)
		wantError(t, keepAlive(otherOpen), nil)
		c.Create("gone")
		for _, name := range []string{"a", "gone", "default"} {
			for _, conf := range []*tls.Config{c.AnonymousTLS(), c.ForeignTLS(ca, "app")} {
				conn := c.Dial(1, name, etcdtest.WithTLS(conf))
				if tryPut(ctx, conn, "k", "v") == nil &&
					mustValue(pb.NewKVClient(c.Dial(1, name)).Range(ctx, everyKey())).Count > 0 {
					t.Errorf("%s was written with %d certificates", name, len(conf.Certificates))
				}
			}
		}
	})
}

func TestOperatorsCertificateIsShownReloadedAndChoosesKeyspaces(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, ca, dir := t.Context(), etcdtest.NewAuthority(t, "public"), t.TempDir()
		issue := func(hosts ...string) {
			ca.WriteDir(dir, "server", ca.Intermediate("between").Issue("server", func(x *x509.Certificate) {
				x.DNSNames = hosts
			}))
		}
		issue("balancer.example")
		own := mustValue(pki.OpenServerCertificate(filepath.Join(dir, "server.crt"), filepath.Join(dir, "server.key")))
		c := etcdtest.Simulate(t, etcdtest.Options{TLS: true, Server: func(c *etcd.Config) { c.Certificate = own }})
		public := c.ClientTLS(pki.AllRights())
		public.RootCAs = x509.NewCertPool()
		public.RootCAs.AddCert(ca.Certificate)
		wantError(t, tryPut(ctx, dialAs(c, public, "balancer.example"), "k", "v"), nil)
		// clients that know only the cluster's CA continue
		for _, host := range []string{etcdtest.Domain, c.Node(1).Addr} {
			wantError(t, tryPut(ctx, dialAs(c, c.ClientTLS(pki.AllRights()), host), "k", "v"), nil)
		}

		issue("*.new.example")
		wantError(t, own.Reload(), nil)
		ca.WriteDir(dir, "server", ca.Issue("ended", func(x *x509.Certificate) {
			x.NotAfter = time.Now().Add(-time.Minute)
		}))
		wantError(t, own.Reload(), &pki.Error{Fault: pki.FaultExpired})
		wantCode(t, tryPut(ctx, dialAs(c, public, "typo.new.example"), "k", "v"), codes.NotFound, `"typo"`)
	})
}

// This runs on real sockets, because it is about which TCP connections are closed.
func TestAnonymousConnectionsKeepNoTenantOut(t *testing.T) {
	t.Parallel()
	const poolSize = 4
	ctx := t.Context()
	c := etcdtest.Start(t, etcdtest.Options{Complete: true, Server: func(c *etcd.Config) {
		c.UnsafePlain, c.Limits.Connections, c.Limits.KeyspaceConnections = true, 3, 2
	}})
	c.Node(1).Server.SetAnonymousCapacity(poolSize)
	c.Create("a")
	if tryPut(ctx, c.Dial(1, "a"), "k", "v") == nil {
		t.Fatal("a caller in plain text has reached a keyspace that is not open")
	}

	c.SetOpen("a", true)
	tenant := mustValue(idleStream(ctx, c.Dial(1, "a")))
	expired := make(chan struct{}, 3*poolSize)
	for range 3 * poolSize {
		anonymous := mustValue(net.Dial("tcp", c.Node(1).Addr))
		defer anonymous.Close()
		mustValue(io.WriteString(anonymous, "GET /version HTTP/1.1\r\nHost: a\r\n\r\n"))
		go func() {
			_, _ = io.Copy(io.Discard, anonymous)
			expired <- struct{}{}
		}()
	}

	for range 2 * poolSize {
		select {
		case <-expired:
		case <-time.After(time.Minute):
			t.Fatal("more anonymous connections stay than the pool holds")
		}
	}

	_ = tenant.Send(&pb.LeaseKeepAliveRequest{ID: 1}) // Recv has the error
	wantError(t, errOf(tenant.Recv()), nil)
	wantError(t, tryPut(ctx, c.Dial(1, "a"), "k", "v"), nil)
	wantCode(t, tryPut(ctx, c.Dial(1, "a"), "k", "v"), codes.ResourceExhausted, "limit of 2 connections")
}
