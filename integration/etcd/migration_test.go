package etcd

import (
	"context"
	"fmt"
	"path/filepath"
	"testing"

	"flotilla/integration/etcd/rig"

	"github.com/google/go-cmp/cmp"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/snapshot"
	"go.uber.org/zap"
)

// migration is an etcd with users that moves into a keyspace and back.
type migration struct {
	t  *testing.T
	ca *testCA
	// The clients come in by password unless they have certificates, which need TLS.
	tls, certificates bool
	// clients are the settings of each user, made once. They lack only the address.
	clients map[string]clientv3.Config
}

// TestUsersMoveInAndOut imports the snapshot of an etcd with Auth on. Its clients go on with
// nothing changed but the address. Then etcd takes the export, with the same users and one that was
// added meanwhile.
func TestUsersMoveInAndOut(t *testing.T) {
	t.Parallel()
	onlyFlotilla(t)
	for name, m := range map[string]*migration{
		"passwords":          {},
		"passwords over TLS": {tls: true},
		"certificates":       {tls: true, certificates: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m.t, m.ca, m.clients = t, newTestCA(t), map[string]clientv3.Config{}
			m.run()
		})
	}
}

// reader is a user whose name must not be taken for USER@KEYSPACE.
const reader = "reader@example.com"

func (m *migration) run() {
	t, ctx := m.t, testContext(m.t)
	in := filepath.Join(t.TempDir(), "in.db")
	out := filepath.Join(t.TempDir(), "out.db")
	etcd := m.startEtcd()
	users := m.check(etcd)
	root := m.settings("root")
	root.Endpoints, root.Logger = etcd.Endpoints(), zap.NewNop()
	must(t, errorOf(snapshot.SaveWithVersion(ctx, zap.NewNop(), root, in)))
	must(t, etcd.Members[0].Kill())

	fleet, name := m.importSnapshot(in)
	if diff := cmp.Diff(users, m.check(fleet)); diff != "" {
		t.Errorf("after the import (-etcd +keyspace): %s", diff)
	}

	must(t, rig.AddUser(ctx, m.connect("root", fleet), "late", m.password("late"), "/late/", mayWrite))
	put(t, m.connect("late", fleet), "/late/key", "written in the keyspace")
	users = m.check(fleet)

	admin(t, fleet, "keyspace", "export", name, out)
	restoreEtcd(t, etcd.Members[0], out)
	must(t, etcd.Members[0].Start())
	if diff := cmp.Diff(users, m.check(etcd)); diff != "" {
		t.Errorf("after the export (-keyspace +etcd): %s", diff)
	}
	wantValue(t, m.connect("late", etcd), "/late/key", "written in the keyspace")
}

func (m *migration) password(user string) string {
	if m.certificates {
		return ""
	}
	return "pässword of " + user
}

// anonymous returns the settings of a client with neither password nor certificate.
func (m *migration) anonymous() clientv3.Config {
	if m.tls {
		return m.ca.settings("")
	}
	return clientv3.Config{}
}

func (m *migration) settings(user string) clientv3.Config {
	settings, ok := m.clients[user]
	switch {
	case ok:
	case m.certificates:
		settings = m.ca.settings(user)
	default:
		settings = m.anonymous()
		settings.Username, settings.Password = user, m.password(user)
	}
	m.clients[user] = settings
	return settings
}

func (m *migration) connect(user string, c *rig.Cluster) *clientv3.Client {
	m.t.Helper()
	return mustConnectWith(m.t, m.settings(user), c)
}

// startEtcd starts an etcd with Auth on, where app may write below /app/ and reader may read there.
func (m *migration) startEtcd() *rig.Cluster {
	t, o := m.t, rig.Options{Server: rig.Etcd, Nodes: 1, TLS: m.tls}
	if m.tls {
		o.Flags = m.ca.etcdFlags(m.certificates)
	}

	o.Flags = append(o.Flags, "--bcrypt-cost", "4") // for speed, and a hash keeps its cost
	etcd := start(t, o)
	ctx, root := testContext(t), m.connect("root", etcd)
	put(t, root, "/secret/key", "only for root")
	must(t, rig.AddUser(ctx, root, "app", m.password("app"), "/app/", mayWrite))
	must(t, rig.AddUser(ctx, root, reader, m.password(reader), "/app/", mayRead))
	must(t, errorOf(root.RoleGrantPermission(ctx, "app", "/drop-box", "", clientv3.PermissionType(clientv3.PermWrite))))
	must(t, errorOf(root.RoleGrantPermission(ctx, reader, "/x", "\x00", mayRead)))
	must(t, errorOf(root.RoleAdd(ctx, "unused")))
	must(t, rig.AddUser(ctx, root, "former", m.password("former"), "/secret/", mayWrite))
	must(t, errorOf(root.UserDelete(ctx, "former")))
	must(t, rig.EnableAuth(ctx, root, m.password("root")))
	return etcd
}

// importSnapshot does the operator's part. A certificate leads to a keyspace of any name, and a
// bare address leads to the default one.
func (m *migration) importSnapshot(file string) (fleet *rig.Cluster, name string) {
	t, o := m.t, rig.Options{Server: rig.Flotilla, Nodes: 1, TLS: m.tls}
	if m.tls {
		o.Flags = m.ca.flotillaFlags()
	}
	if m.tls && !m.certificates {
		o.Flags = append(o.Flags, "--etcd-passwords")
	}
	fleet = start(t, o)
	if m.certificates {
		admin(t, fleet, "keyspace", "import", "team-a", file)
		admin(t, fleet, "keyspace", "trust", "team-a", m.ca.path("ca.crt"))
		return fleet, "team-a"
	}
	admin(t, fleet, "keyspace", "delete", rig.Default, "--yes")
	admin(t, fleet, "keyspace", "reuse", rig.Default, "--keep-certificates")
	admin(t, fleet, "keyspace", "import", rig.Default, file)
	return fleet, rig.Default
}

// check has every client do what it may and try what it may not. It returns the users and roles as
// root sees them.
func (m *migration) check(c *rig.Cluster) []string {
	t, ctx := m.t, testContext(m.t)
	root := m.connect("root", c)
	app := m.connect("app", c)
	viewer := m.connect(reader, c)
	must(t, rig.Eventually(ctx, func(ctx context.Context) error {
		return errorOf(root.Delete(ctx, "/app/", clientv3.WithPrefix()))
	}))
	wantValue(t, root, "/secret/key", "only for root")
	useAsAPIServer(t, app, "/app/")
	put(t, app, "/drop-box", "")
	wantError(t, "reading with the right to write", errorOf(app.Get(ctx, "/drop-box")), rpctypes.ErrPermissionDenied)
	wantNoAccess(t, app, "/secret/")
	wantValue(t, viewer, "/app/pods/a", "pod")
	must(t, hasKeys(ctx, viewer, "/y", 0))
	wantError(t, "a reader's write", errorOf(viewer.Put(ctx, "/app/pods/a", "")), rpctypes.ErrPermissionDenied)
	if m.certificates {
		wantNoAccess(t, m.connect("former", c), "/secret/")
		return describeUsers(t, root)
	}

	wrong := m.settings("app")
	wrong.Password = m.password("root")
	wantError(t, "a wrong password", errorOf(connectWith(t, wrong, c)), rpctypes.ErrAuthFailed)
	wantError(t, "a deleted user", errorOf(connectWith(t, m.settings("former"), c)), rpctypes.ErrAuthFailed)
	wantError(
		t,
		"no login",
		errorOf(mustConnectWith(t, m.anonymous(), c).Get(ctx, "/app/pods/a")),
		rpctypes.ErrUserEmpty,
	)
	return describeUsers(t, root)
}

func describeUsers(t *testing.T, root *clientv3.Client) []string {
	ctx := testContext(t)
	status, err := root.AuthStatus(ctx)
	must(t, err)
	lines := []string{fmt.Sprint("enabled ", status.Enabled, ", revision ", status.AuthRevision)}
	users, err := root.UserList(ctx)
	must(t, err)
	for _, name := range users.Users {
		user, err := root.UserGet(ctx, name)
		must(t, err)
		lines = append(lines, fmt.Sprint("user ", name, user.Roles))
	}

	roles, err := root.RoleList(ctx)
	must(t, err)
	for _, name := range roles.Roles {
		role, err := root.RoleGet(ctx, name)
		must(t, err)
		lines = append(lines, fmt.Sprint("role ", name, role.Perm))
	}
	return lines
}
