package etcd

import (
	"context"
	"io"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"flotilla/integration/etcd/rig"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// tenants is a cluster with TLS and the keyspaces a and b.
type tenants struct {
	*rig.Cluster
	t *testing.T
}

func startTenants(t *testing.T) tenants {
	onlyFlotilla(t)
	t.Parallel()
	c := start(t, rig.Options{Server: rig.Flotilla, Nodes: 1, TLS: true})
	_, err := c.Admin(testContext(t), "keyspace", "create", "a", "b")
	must(t, err)
	return tenants{c, t}
}

func (c tenants) certificate(flags ...string) string {
	dir, err := c.Certificate(testContext(c.t), strings.Join(flags, ""), flags...)
	must(c.t, err)
	return dir
}

func (c tenants) connect(certificate, serverName string) *clientv3.Client {
	config, err := rig.ClientTLS(certificate, serverName)
	must(c.t, err)
	// else the client sends the endpoint's host
	named := []grpc.DialOption{grpc.WithAuthority(serverName)}
	client, err := clientv3.New(clientv3.Config{
		DialOptions: named,
		Endpoints:   c.Endpoints(),
		TLS:         config,
		Logger:      zap.NewNop(),
	})
	must(c.t, err)
	c.t.Cleanup(func() { _ = client.Close() })
	return client
}

func denied(err error) bool {
	return err == rpctypes.ErrPermissionDenied || status.Code(err) == codes.PermissionDenied
}

// TestKeyspacesAreApart: two keyspaces share no key, revision, lease, compaction or event, and one
// outlives the other.
func TestKeyspacesAreApart(t *testing.T) {
	c := startTenants(t)
	ctx := testContext(t)
	a := c.connect(c.certificate("--keyspace", "a"), "")
	b := c.connect(c.certificate("--keyspace", "b"), "")
	events := b.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(1))
	for range 3 {
		put(t, a, "key", "of a")
	}

	_, err := a.Compact(ctx, 4)
	must(t, err)
	must(t, hasKeys(ctx, b, "", 0))
	if _, err := b.Revoke(ctx, session(t, a).Lease()); err != rpctypes.ErrLeaseNotFound {
		t.Errorf("revoking the other's lease: %v", err)
	}

	put(t, b, "key", "of b")
	wantValue(t, a, "key", "of a")
	wantValue(t, b, "key", "of b", clientv3.WithRev(2))
	if got := (<-events).Events; len(got) != 1 || string(got[0].Kv.Value) != "of b" {
		t.Errorf("b's first events: %v", got)
	}

	_, err = c.Admin(ctx, "keyspace", "delete", "a", "--yes")
	must(t, err)
	_, err = c.Admin(ctx, "keyspace", "reuse", "a", "--keep-certificates")
	must(t, err)
	_, err = c.Admin(ctx, "keyspace", "create", "a")
	must(t, err)
	must(t, rig.Eventually(ctx, func(ctx context.Context) error { return hasKeys(ctx, a, "", 0) }))
	wantValue(t, b, "key", "of b")
}

// TestCertificatesChoose: a certificate for one keyspace reaches only that, and one for all chooses
// by server name.
func TestCertificatesChoose(t *testing.T) {
	c := startTenants(t)
	ctx, forA := testContext(t), c.certificate("--keyspace", "a")
	for _, name := range []string{"a", "b", rig.Default} {
		put(t, c.connect(c.AdminCertificate(), rig.ServerName(name)), "key", "of "+name)
	}

	wantValue(t, c.connect(c.AdminCertificate(), ""), "key", "of default")
	got, err := c.connect(forA, rig.ServerName("b")).Get(ctx, "key")
	if !denied(err) && (err != nil || len(got.Kvs) != 1 || string(got.Kvs[0].Value) != "of a") {
		t.Errorf("a's certificate with b's name: %v, %v", got, err)
	}

	reader := c.connect(c.certificate("--keyspace", "b", "--read-only"), "")
	for _, op := range []clientv3.Op{
		clientv3.OpPut("key", ""),
		clientv3.OpDelete("key"),
		clientv3.OpTxn(nil, []clientv3.Op{clientv3.OpDelete("key")}, nil),
	} {
		if _, err := reader.Do(ctx, op); !denied(err) {
			t.Errorf("a reader's write: %v", err)
		}
	}

	wantValue(t, reader, "key", "of b")
	wantMatch(t, "get", etcdctl(t, c.Cluster, "get", "key",
		"--cacert", filepath.Join(forA, "ca.crt"), "--cert", filepath.Join(forA, "client.crt"), "--key",
		filepath.Join(forA, "client.key")),
		"^key\nof a\n$")

	for _, http2 := range []bool{false, true} {
		config, err := rig.ClientTLS(forA, "")
		must(t, err)
		read := func() string {
			client := http.Client{
				Timeout: rig.Timeout,
				Transport: &http.Transport{
					TLSClientConfig:   config.Clone(),
					ForceAttemptHTTP2: http2,
					DisableKeepAlives: true,
				},
			}
			r, err := client.Post(
				"https://"+c.Members[0].Addr+"/v3/kv/range",
				"application/json",
				strings.NewReader(`{"key":"a2V5"}`),
			)
			if err != nil {
				return "failed: " + err.Error()
			}
			defer r.Body.Close()
			body, _ := io.ReadAll(r.Body)
			return string(body)
		}
		wantMatch(t, "the gateway", read(), `"b2YgYQ=="`)
		config.GetClientCertificate = nil
		wantMatch(t, "the gateway without a certificate",
			read(), `^{"error":"flotilla: no client certificate was shown.*"code":16`)
	}
}
