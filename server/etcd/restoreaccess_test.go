package etcd_test

import (
	"bytes"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/format/state"
	"flotilla/internal/testutil/admintest"
	"flotilla/server/etcd/etcdtest"
)

var (
	ofOwnTenant   = flotilla.RestoreOptions{Replace: true}
	ofOtherTenant = flotilla.RestoreOptions{Replace: true, Provenance: &catalog.Provenance{OtherTenant: true}}
)

// beforeEnd is an empty reader that calls a function when it is first read.
type beforeEnd func()

func (f beforeEnd) Read([]byte) (int, error) {
	f()
	return 0, io.EOF
}

// meanwhile returns a reader of input that calls do when a restore has read nearly all of it.
func meanwhile(input []byte, do func()) io.Reader {
	last := len(input) - 1
	return io.MultiReader(bytes.NewReader(input[:last]), beforeEnd(do), bytes.NewReader(input[last:]))
}

func exportOf(t *testing.T, admin admintest.Admin, name string) []byte {
	t.Helper()
	var b bytes.Buffer
	mustValue(admin.Lifecycle.Export(t.Context(), name, &b))
	return b.Bytes()
}

// usersOf describes the users, the roles and the Auth switch of a keyspace at the node n.
func usersOf(t *testing.T, n *etcdtest.Node, name string) string {
	t.Helper()
	id := mustValue(admintest.Of(n.Host).FindKeyspace(t.Context(), name))
	mustValue(n.Keyspaces.ReadHead(t.Context(), id))
	r := mustValue(state.NewReader(bytes.NewReader(savedState(t, n, id))))
	var words []string
	if r.Head().Auth.Enabled {
		words = append(words, "on")
	}
	wantError(t, r.Visit(state.Visitor{
		User: func(u state.User) error {
			words = append(words, u.Name+":"+strings.Join(u.Roles, ","))
			return nil
		},
		Role: func(role state.Role) error {
			words = append(words, role.Name)
			return nil
		},
	}), nil)
	return strings.Join(words, " ")
}

func wantRefusal(t *testing.T, err error, code flotilla.Code, text string) {
	t.Helper()
	if flotilla.CodeOf(err) != code || !strings.Contains(err.Error(), text) {
		t.Fatalf("got %v, want the code %v and %q", err, code, text)
	}
}

func TestAnExportBringsADeletedTenantsUsersBackOnlyIfAsked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, c := t.Context(), etcdtest.Simulate(t, etcdtest.Options{})
		admin := admintest.Of(c.Node(1).Host)
		c.Create("a")
		user := &pb.AuthUserAddRequest{Name: "app", Options: &authpb.UserAddOptions{NoPassword: true}}
		mustValue(pb.NewAuthClient(c.Dial(1, "a")).UserAdd(ctx, user))
		export := exportOf(t, admin, "a")
		wantError(t, admin.DeleteKeyspace(ctx, "a"), nil)

		_, err := admin.Lifecycle.Restore(ctx, "a", bytes.NewReader(export), ofOwnTenant)
		wantRefusal(t, err, flotilla.CodeUnsafe, "--saved-users")
		wantError(t, admin.ReuseKeyspaceName(ctx, "a", flotilla.ReuseOptions{KeepCertificates: true}), nil)
		_, err = admin.Lifecycle.Restore(ctx, "a", bytes.NewReader(export), ofOwnTenant)
		wantRefusal(t, err, flotilla.CodeUnsafe, "--saved-users")

		asked := flotilla.RestoreOptions{Replace: true, SavedUsers: true}
		mustValue(admin.Lifecycle.Restore(ctx, "a", bytes.NewReader(export), asked))
		wantError(t, equal(usersOf(t, c.Node(1), "a"), "app:"), nil)
	})
}

func TestOnlyItsOwnExportReplacesALiveKeyspace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, c := t.Context(), etcdtest.Simulate(t, etcdtest.Options{})
		admin := admintest.Of(c.Node(1).Host)
		view := c.Node(1).Host.View
		first := c.Create("a")
		ofA := view().TenantOf(first)
		c.Create("b")
		restore := func(name string, file []byte, o flotilla.RestoreOptions) (flotilla.Imported, error) {
			return admin.Lifecycle.Restore(ctx, name, bytes.NewReader(file), o)
		}

		export := exportOf(t, admin, "a")
		var stale, snapshot bytes.Buffer
		mustValue(admin.Lifecycle.ExportRemains(ctx, "a", &stale))
		stream := mustValue(pb.NewMaintenanceClient(c.Dial(1, "a")).Snapshot(ctx, &pb.SnapshotRequest{}))
		for piece, err := stream.Recv(); !errors.Is(err, io.EOF); piece, err = stream.Recv() {
			snapshot.Write(mustValue(piece, err).Blob)
		}
		for _, file := range [][]byte{export, stale.Bytes(), snapshot.Bytes()} {
			wantRefusal(t, errOf(restore("b", file, ofOwnTenant)), flotilla.CodeUnsafe, "another tenant's")
			mustValue(restore("a", file, ofOwnTenant))
		}

		// This is a bare database, as etcd has it.
		anonymous := slices.Clone(export[:len(export)-32])
		clear(anonymous[512:4096])
		wantRefusal(t, errOf(restore("a", anonymous, ofOwnTenant)), flotilla.CodeUnsafe, "names no tenant")
		mustValue(restore("a", anonymous, ofOtherTenant))

		// A purge of a must find its keys in b.
		mustValue(restore("b", export, ofOtherTenant))
		mixed, _ := view().FindGroup(mustValue(admin.FindKeyspace(ctx, "b")))
		wantError(t, equal(slices.Contains(mixed.CopyOf, ofA), true), nil)

		// An import makes a new tenant, and a restore brings the old one back.
		mustValue(restore("new", export, flotilla.RestoreOptions{}))
		wantRefusal(t, errOf(restore("new", export, ofOwnTenant)), flotilla.CodeUnsafe, "another tenant's")
		wantError(t, admin.DeleteKeyspace(ctx, "a"), nil)
		wantError(t, errOf(restore("a", export, flotilla.RestoreOptions{})), flotilla.ErrNameReserved)
		wantError(t, errOf(restore("a", exportOf(t, admin, "b"), ofOwnTenant)), flotilla.ErrNameReserved)
		back := mustValue(restore("a", export, ofOwnTenant))
		wantError(t, equal(view().TenantOf(back.Group), ofA), nil)

		// The name passes to another tenant while the file is sent.
		wantError(t, admin.DeleteKeyspace(ctx, "a"), nil)
		_, err := admin.Lifecycle.Restore(ctx, "a", meanwhile(export, func() { c.Create("a") }), ofOwnTenant)
		wantRefusal(t, err, flotilla.CodeConflict, "another tenant's")
	})
}

func TestARestoreInPlaceKeepsTheUsers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, c := t.Context(), etcdtest.Simulate(t, etcdtest.Options{TLS: true})
		node, id, conn := c.Node(1), c.Create("a"), c.Dial(1, "a")
		admin, auth := admintest.Of(node.Host), pb.NewAuthClient(conn)
		restore := func(r io.Reader, o flotilla.RestoreOptions) error {
			return errOf(admin.Lifecycle.Restore(ctx, "a", r, o))
		}
		eventuallyEquals(t, nil, func() error { return tryPut(ctx, conn, "k", "saved") })
		withoutAuth := savedState(t, node, id)
		enableAuth(t, c, "a", "gone")
		const before, after = "on gone:gone root:root gone root", "on root:root gone root"
		saved, export := savedState(t, node, id), exportOf(t, admin, "a")
		token := mustValue(logIn(ctx, conn, "gone", passwordOf("gone")))
		mustValue(auth.UserDelete(ctx, &pb.AuthUserDeleteRequest{Name: "gone"}))
		wantError(t, tryPut(ctx, conn, "k", "later"), nil)

		wantError(t, restore(bytes.NewReader(saved), replaceOptions), nil)
		wantError(t, equal(usersOf(t, node, "a"), after), nil)
		wantValue(t, conn, "k", "saved")
		wantError(t, restore(bytes.NewReader(export), ofOwnTenant), nil)
		wantError(t, equal(usersOf(t, node, "a"), after), nil)
		wantError(t, restore(bytes.NewReader(withoutAuth), replaceOptions), nil)
		wantError(t, equal(usersOf(t, node, "a"), after), nil)
		mustValue(logIn(ctx, conn, "root", passwordOf("root")))

		for _, change := range []func(){
			func() { mustValue(auth.AuthDisable(ctx, &pb.AuthDisableRequest{})) },
			func() { mustValue(auth.AuthEnable(ctx, &pb.AuthEnableRequest{})) },
			func() { mustValue(auth.RoleDelete(ctx, &pb.AuthRoleDeleteRequest{Role: "gone"})) },
		} {
			wantRefusal(t, restore(meanwhile(saved, change), replaceOptions), flotilla.CodeConflict, "Auth switch have changed")
		}

		wantError(t, restore(bytes.NewReader(export), ofOtherTenant), nil)
		wantError(t, equal(usersOf(t, node, "a"), before), nil)
		withSaved := flotilla.RestoreOptions{State: true, Replace: true, SavedUsers: true}
		wantError(t, restore(bytes.NewReader(withoutAuth), withSaved), nil)
		wantError(t, equal(usersOf(t, node, "a"), ""), nil)
		wantError(t, restore(bytes.NewReader(saved), replaceOptions), nil)
		wantError(t, equal(usersOf(t, node, "a"), ""), nil)

		// Not even the saved users bring a login back.
		wantError(t, restore(bytes.NewReader(saved), withSaved), nil)
		eventuallyEquals(t, error(rpctypes.ErrGRPCInvalidAuthToken), func() error {
			return tryPut(withToken(ctx, token), conn, "gone/k", "v")
		})
	})
}
