package etcd

import (
	"context"
	"errors"
	"path/filepath"
	"strings"
	"testing"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func TestCallersOfGRPCProxyHaveTheirOwnRights(t *testing.T) {
	t.Parallel()
	onlyFlotilla(t)
	c := start(t, rig.Options{Server: subject, Nodes: 1, Secure: true})
	ctx := testContext(t)
	addr, err := c.ReservePort("tcp")
	must(t, err)
	proxyArgs := func(role string) []string {
		dir, err := c.Certificate(ctx, role, "--role", role, "--keyspace", rig.Default)
		must(t, err)
		return []string{
			"grpc-proxy", "start", "--endpoints", "https://" + c.Endpoints()[0], "--listen-addr", addr,
			"--advertise-client-url", addr,
			"--data-dir", filepath.Join(c.Dir, "proxy"),
			"--cacert", filepath.Join(dir, "ca.crt"), "--cert", filepath.Join(dir, "client.crt"), "--key",
			filepath.Join(dir, "client.key"),
		}
	}
	if _, err := rig.Etcd.Run(ctx, proxyArgs("keyspace")...); err == nil ||
		!strings.Contains(err.Error(), "non empty Common Name") {
		t.Fatalf("the proxy with the certificate of the keyspace's owner: %v", err)
	}

	bin, err := rig.Etcd.Path()
	must(t, err)
	proxy, err := testbed.StartProcess(bin, filepath.Join(c.Dir, "proxy.log"), proxyArgs("proxy")...)
	must(t, err)
	defer func() { must(t, proxy.Kill()) }()

	anonymous := connect(t, rig.Default, addr)
	must(t, rig.Eventually(ctx, func(ctx context.Context) error {
		_, err := anonymous.Put(ctx, "private", "v")
		return err
	}))
	must(t, rig.AddUser(ctx, anonymous, "app", "word", "app/", clientv3.PermissionType(clientv3.PermReadWrite)))
	must(t, rig.EnableAuth(ctx, anonymous, "secret"))
	if _, err := anonymous.Get(ctx, "private"); !errors.Is(err, rpctypes.ErrUserEmpty) {
		t.Errorf("a read without a login: %v", err)
	}

	if _, err := anonymous.AuthDisable(ctx); !errors.Is(err, rpctypes.ErrUserEmpty) {
		t.Errorf("auth disable without a login: %v", err)
	}

	app, err := rig.ClientAs("app", "word", rig.Default, addr)
	must(t, err)
	defer app.Close()
	if _, err := app.Get(ctx, "private"); !errors.Is(err, rpctypes.ErrPermissionDenied) {
		t.Errorf("a read outside the user's role: %v", err)
	}

	put, err := app.Put(ctx, "app/k", "v")
	must(t, err)
	from := clientv3.WithRev(put.Header.Revision)
	if seen := <-app.Watch(ctx, "app/k", from); len(seen.Events) != 1 {
		t.Errorf("the user's watch: %v", seen.Err())
	}
	if seen := <-anonymous.Watch(ctx, "app/k", from); seen.Err() == nil {
		t.Errorf("a watch without a login: %v", seen.Events)
	}
}
