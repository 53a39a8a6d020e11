package etcd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"

	"flotilla/integration/etcd/rig"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	mayRead  = clientv3.PermissionType(clientv3.PermRead)
	mayWrite = clientv3.PermissionType(clientv3.PermReadWrite)
)

// errorOf drops the answer of a call.
func errorOf[R any](_ R, err error) error { return err }

func wantError(t *testing.T, what string, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

// TestKamaji replays what Kamaji asks of the etcd that its control planes share. Nobody has a
// password: each caller is the common name of a certificate from Kamaji's own CA. The run at etcd
// shows that the replay expects the right answers.
func TestKamaji(t *testing.T) {
	t.Parallel()
	t.Run("etcd", func(t *testing.T) {
		ca := newTestCA(t)
		replayKamaji(t, ca, start(t, rig.Options{Server: rig.Etcd, Nodes: 1, TLS: true, Flags: ca.etcdFlags(true)}))
	})
	t.Run("keyspace", func(t *testing.T) {
		onlyFlotilla(t)
		ca := newTestCA(t)
		c := start(t, rig.Options{Server: rig.Flotilla, Nodes: 3, TLS: true, Flags: ca.flotillaFlags()})
		admin(t, c, "keyspace", "create", "kamaji")
		admin(t, c, "keyspace", "trust", "kamaji", ca.path("ca.crt"))
		replayKamaji(t, ca, c)
	})
}

func replayKamaji(t *testing.T, ca *testCA, c *rig.Cluster) {
	ctx, kamaji := testContext(t), mustConnectWith(t, ca.settings("root"), c)
	// its health check
	must(t, rig.Eventually(ctx, func(ctx context.Context) error { return errorOf(kamaji.AuthStatus(ctx)) }))
	must(t, rig.EnableAuth(ctx, kamaji, ""))
	if status, err := kamaji.AuthStatus(ctx); err != nil || !status.Enabled {
		t.Fatalf("AuthStatus: %v, %v", status, err)
	}

	planes := map[string]*clientv3.Client{}
	for _, name := range []string{"default_red", "default_red2"} {
		addControlPlane(t, kamaji, name)
		planes[name] = mustConnectWith(t, ca.settings(name), c)
		useAsAPIServer(t, planes[name], "/"+name+"/")
	}

	red := planes["default_red"]
	wantNoAccess(t, red, "/default_red2/")
	wantError(t, "a control plane lists the users", errorOf(red.UserList(ctx)), rpctypes.ErrPermissionDenied)
	wantError(t, "a control plane makes itself root",
		errorOf(red.UserGrantRole(ctx, "default_red", "root")), rpctypes.ErrPermissionDenied)
	wantNoAccess(t, mustConnectWith(t, ca.settings("nobody"), c), "/default_red/")

	// The control plane is deleted.
	must(t, errorOf(kamaji.RoleDelete(ctx, "default_red")))
	must(t, errorOf(kamaji.Delete(ctx, "/default_red/", clientv3.WithPrefix())))
	must(t, errorOf(kamaji.UserDelete(ctx, "default_red")))
	wantError(t, "the deleted user", errorOf(kamaji.UserGet(ctx, "default_red")), rpctypes.ErrUserNotFound)
	wantError(t, "the deleted user's write",
		errorOf(red.Put(ctx, "/default_red/pods/a", "")), rpctypes.ErrPermissionDenied)
	must(t, hasKeys(ctx, kamaji, "/default_red/", 0))
	wantValue(t, planes["default_red2"], "/default_red2/pods/a", "pod")
}

// addControlPlane asks before each step whether it is done, and infers that from etcd's errors.
func addControlPlane(t *testing.T, kamaji *clientv3.Client, name string) {
	ctx, prefix := testContext(t), "/"+name+"/"
	wantError(t, "a new user", errorOf(kamaji.UserGet(ctx, name)), rpctypes.ErrUserNotFound)
	must(t, errorOf(kamaji.UserAddWithOptions(ctx, name, "ignored", &clientv3.UserAddOptions{NoPassword: true})))
	wantError(t, "a new role", errorOf(kamaji.RoleGet(ctx, name)), rpctypes.ErrRoleNotFound)
	must(t, errorOf(kamaji.RoleAdd(ctx, name)))
	must(t, errorOf(kamaji.RoleGrantPermission(ctx, name, prefix, clientv3.GetPrefixRangeEnd(prefix), mayWrite)))
	must(t, errorOf(kamaji.UserGrantRole(ctx, name, name)))
	if user, err := kamaji.UserGet(ctx, name); err != nil || !slices.Equal(user.Roles, []string{name}) {
		t.Fatalf("UserGet: %v, %v", user, err)
	}

	role, err := kamaji.RoleGet(ctx, name)
	if err != nil || len(role.Perm) != 1 || string(role.Perm[0].Key) != prefix {
		t.Fatalf("RoleGet: %v, %v", role, err)
	}
	if _, err := kamaji.Authenticate(ctx, name, "ignored"); err == nil {
		t.Error("a user without a password has logged in")
	}
}

// useAsAPIServer makes the calls of kube-apiserver below prefix, and leaves the key pods/a there.
func useAsAPIServer(t *testing.T, c *clientv3.Client, prefix string) {
	ctx, key := testContext(t), prefix+"pods/a"
	must(t, errorOf(c.Status(ctx, c.Endpoints()[0])))
	health, err := c.Get(ctx, prefix+"health")
	must(t, err)
	events := c.Watch(
		clientv3.WithRequireLeader(ctx),
		prefix,
		clientv3.WithPrefix(),
		clientv3.WithPrevKV(),
		clientv3.WithRev(health.Header.Revision+1),
	)
	lease, err := c.Grant(ctx, 3600)
	must(t, err)
	made, err := c.Txn(ctx).If(clientv3.Compare(
		clientv3.ModRevision(key), "=", 0,
	)).Then(clientv3.OpPut(key, "pod", clientv3.WithLease(lease.ID))).Commit()
	if err != nil || !made.Succeeded {
		t.Fatalf("creating %s: %v, %v", key, made, err)
	}

	if r := <-events; len(r.Events) != 1 || string(r.Events[0].Kv.Key) != key {
		t.Errorf("the watch of %s: %v, %v", prefix, r.Events, r.Err())
	}
	must(t, hasKeys(ctx, c, prefix, 1))
}

// wantNoAccess checks that c can neither read, watch nor change the keys below prefix.
func wantNoAccess(t *testing.T, c *clientv3.Client, prefix string) {
	t.Helper()
	ctx := testContext(t)
	for what, op := range map[string]clientv3.Op{
		"get":             clientv3.OpGet(prefix, clientv3.WithPrefix()),
		"get of all keys": clientv3.OpGet("", clientv3.WithPrefix()),
		"put":             clientv3.OpPut(prefix+"key", ""),
		"delete":          clientv3.OpDelete(prefix, clientv3.WithPrefix()),
		"compare": clientv3.OpTxn(
			[]clientv3.Cmp{clientv3.Compare(clientv3.Version(prefix+"key"), "=", 0)}, nil, nil,
		),
	} {
		wantError(t, what+" at "+prefix, errorOf(c.Do(ctx, op)), rpctypes.ErrPermissionDenied)
	}
	r := <-c.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(1))
	wantMatch(t, "a watch of "+prefix, fmt.Sprint(r.Err()), "etcdserver: permission denied")
}
