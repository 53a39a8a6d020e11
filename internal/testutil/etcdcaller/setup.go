package etcdcaller

import (
	"context"
	"encoding/base64"
	"net"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"flotilla"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/inside"
	"flotilla/internal/testutil/poll"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/etcd/etcdtest"
)

// PasswordOf returns the password that AddUser gives a user.
func PasswordOf(user string) string { return "password of " + user }

// WithToken returns a context whose gRPC calls carry the token of a login.
func WithToken(ctx context.Context, token string) context.Context {
	return metadata.AppendToOutgoingContext(ctx, "token", token)
}

// AddUser adds a user to a keyspace, with the password PasswordOf(user). It hashes the password at
// bcrypt's lowest cost, and proposes the command directly to the keyspace's group. Through etcd's
// API the password would be hashed at the default cost, which takes about a second under the race
// detector.
func AddUser(t testing.TB, n *etcdtest.Node, keyspace flotilla.GroupID, user string) {
	hash := mustValue(bcrypt.GenerateFromPassword([]byte(PasswordOf(user)), bcrypt.MinCost))
	request := mustValue(proto.Marshal(&pb.AuthUserAddRequest{
		Name:           user,
		HashedPassword: base64.StdEncoding.EncodeToString(hash),
	}))
	result := mustValue(n.Host.Group(keyspace).ProposeWait(
		t.Context(), mvccwire.Request(mvccwire.OpAuth, mvccwire.UserAdd.Message(request)),
	))
	mustValue(mvccwire.ReadAnswer(result.Value))
}

// EnableAuth adds the user root and the given users to a keyspace, and turns its authentication on.
// Each user gets a role of the same name, which may read and write the keys with the prefix
// "USER/". conn must be a connection to that keyspace that has all rights.
func EnableAuth(t testing.TB, n *etcdtest.Node, keyspace flotilla.GroupID, conn *grpc.ClientConn, users ...string) {
	t.Helper()
	ctx, auth := t.Context(), pb.NewAuthClient(conn)
	awaitService(t, auth)
	for _, user := range append(users, "root") {
		mustValue(auth.RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: user}))
		AddUser(t, n, keyspace, user)
		mustValue(auth.RoleGrantPermission(ctx, &pb.AuthRoleGrantPermissionRequest{
			Name: user,
			Perm: &authpb.Permission{
				PermType: authpb.Permission_READWRITE,
				Key:      []byte(user + "/"),
				// '0' is the byte after '/', so the range is exactly the prefix.
				RangeEnd: []byte(user + "0"),
			},
		}))
		mustValue(auth.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: user, Role: user}))
	}
	mustValue(auth.AuthEnable(ctx, &pb.AuthEnableRequest{}))
}

// awaitService waits until the keyspace behind auth answers a request. It fails the test after
// a minute.
func awaitService(t testing.TB, auth pb.AuthClient) {
	t.Helper()
	poll.Every(10*time.Millisecond).For(time.Minute).Must(t, func() error {
		_, err := auth.UserList(t.Context(), &pb.AuthUserListRequest{})
		return err
	})
}

// DropBinding removes the binding of ca, which is the catalog's record of the keyspace to which the
// clients of that CA are routed if they name none. Version 0.3 stored no bindings, so this imitates
// a CA that was trusted under that version. A binding is stored in the form of a revocation, which
// is why Unrevoke removes it.
func DropBinding(t *testing.T, c *etcdtest.Cluster, ca *etcdtest.Authority) {
	for _, r := range c.Node(1).Host.View().Revocations() {
		if strings.Contains(r.Name, string(certauth.IDOf(ca.Certificate))) {
			testenv.Must(t, inside.Admin(c.Node(1).Host).Unrevoke(t.Context(), r))
		}
	}
}

// AddHostNames gives the node id a new certificate, which lists hosts besides the node's address
// and the usual test names.
func AddHostNames(t *testing.T, c *etcdtest.Cluster, id flotilla.NodeID, hosts ...string) {
	address, _, _ := net.SplitHostPort(c.Node(id).Addr)
	bundle := mustValue(c.CA.IssueNode("test", id, append(hosts, address, "etcd.test", "*.etcd.test"), time.Hour))
	testenv.Must(t, c.Node(id).Host.TLS().Swap(mustValue(bundle.Credentials())))
}

func mustValue[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
