package released

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
)

// Domain follows a keyspace's name in the host name that its clients dial.
const Domain = ".etcd.test"

// Password is that of every user.
const Password = "secret"

// historyDepth is the number of earlier revisions that are read.
const historyDepth = 3

// Content is what etcd's API tells about a keyspace. The same code asks the released program and
// today's, and each list has a line for each item.
type Content struct {
	Revision                    int64
	Keys, History, Leases, Auth []string `json:",omitempty"`
}

// Port is a node's etcd port.
type Port struct {
	Addr string
	// Site begins the names of the certificates of the node's cluster. It is SourceSite or empty.
	Site string
	// Dial opens the connections. If it is nil, TCP is used.
	Dial func(ctx context.Context, addr string) (net.Conn, error)
}

// Connect returns a connection to a keyspace, with the certificate in CertDir(certificate).
func (p Port) Connect(certificate, keyspace string) (*grpc.ClientConn, error) {
	dir := CertDir(p.Site + certificate)
	pair, err := tls.LoadX509KeyPair(filepath.Join(dir, "client.crt"), filepath.Join(dir, "client.key"))
	if err != nil {
		return nil, err
	}
	ca, err := os.ReadFile(filepath.Join(CertDir(p.Site+CA), "ca.crt"))
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	security := credentials.NewTLS(&tls.Config{
		RootCAs:              roots,
		CurvePreferences:     []tls.CurveID{tls.CurveP256}, // the cheapest
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil },
	})
	options := []grpc.DialOption{
		grpc.WithTransportCredentials(security), grpc.WithAuthority(keyspace + Domain), grpc.WithNoProxy(),
	}
	if p.Dial != nil {
		options = append(options, grpc.WithContextDialer(p.Dial))
	}
	return grpc.NewClient("passthrough:///"+p.Addr, options...)
}

// Admits reports whether the certificate of c may read the keyspace of c.
func (p Port) Admits(ctx context.Context, c Client) (bool, error) {
	conn, err := p.Connect(c.Certificate, c.Keyspace)
	if err != nil {
		return false, err
	}
	defer conn.Close()
	_, err = pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte("app/")})
	return err == nil, ctx.Err()
}

// Read returns the content of a keyspace. Without withAuth it does not ask for users and roles,
// which release 0.2 does not know.
func (p Port) Read(ctx context.Context, keyspace string, withAuth bool) (c Content, _ error) {
	conn, err := p.Connect(Admin, keyspace)
	if err != nil {
		return c, err
	}
	defer conn.Close()
	err = errors.Join(c.readKeys(ctx, pb.NewKVClient(conn)), c.readLeases(ctx, pb.NewLeaseClient(conn)))
	if err == nil && withAuth {
		err = c.readAuth(ctx, conn)
	}
	if err != nil {
		return c, fmt.Errorf("keyspace %s: %w", keyspace, err)
	}
	return c, nil
}

func (c *Content) readKeys(ctx context.Context, kv pb.KVClient) (err error) {
	c.Keys, c.Revision, err = keysAt(ctx, kv, 0)
	if err != nil {
		return err
	}
	for revision := c.Revision - 1; revision >= max(1, c.Revision-historyDepth); revision-- {
		keys, _, err := keysAt(ctx, kv, revision)
		if errors.Is(rpctypes.Error(err), rpctypes.ErrCompacted) {
			c.History = append(c.History, fmt.Sprint(revision, ": compacted"))
			break
		} else if err != nil {
			return err
		}
		c.History = append(c.History, fmt.Sprint(revision, ": ", brief([]byte(strings.Join(keys, "\n")))))
	}
	return nil
}

// keysAt returns all keys at a revision, and the keyspace's present revision.
func keysAt(ctx context.Context, kv pb.KVClient, revision int64) (lines []string, present int64, _ error) {
	r, err := kv.Range(ctx, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, Revision: revision})
	if err != nil {
		return nil, 0, err
	}
	for _, k := range r.Kvs {
		lines = append(lines, fmt.Sprintf("%q=%s created=%d modified=%d version=%d lease=%d",
			k.Key, brief(k.Value), k.CreateRevision, k.ModRevision, k.Version, k.Lease))
	}
	return lines, r.Header.Revision, nil
}

func (c *Content) readLeases(ctx context.Context, leases pb.LeaseClient) error {
	list, err := leases.LeaseLeases(ctx, &pb.LeaseLeasesRequest{})
	if err != nil {
		return err
	}
	for _, l := range list.Leases {
		r, err := leases.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: l.ID, Keys: true})
		if err != nil {
			return err
		}
		slices.SortFunc(r.Keys, slices.Compare)
		c.Leases = append(c.Leases, fmt.Sprintf("%d granted=%d keys=%q", l.ID, r.GrantedTTL, r.Keys))
	}
	slices.Sort(c.Leases)
	return nil
}

func (c *Content) readAuth(ctx context.Context, conn *grpc.ClientConn) error {
	auth := pb.NewAuthClient(conn)
	status, err := auth.AuthStatus(ctx, &pb.AuthStatusRequest{})
	if err != nil || !status.Enabled {
		return err
	}
	users, err := auth.UserList(ctx, &pb.AuthUserListRequest{})
	if err != nil {
		return err
	}
	for _, name := range users.Users {
		user, err := auth.UserGet(ctx, &pb.AuthUserGetRequest{Name: name})
		if err != nil {
			return err
		}
		login, err := auth.Authenticate(ctx, &pb.AuthenticateRequest{Name: name, Password: Password})
		if err != nil {
			return fmt.Errorf("login of %s: %w", name, err)
		}
		asUser := metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, login.Token)
		_, _, err = keysAt(asUser, pb.NewKVClient(conn), 0)
		if err != nil && !errors.Is(rpctypes.Error(err), rpctypes.ErrPermissionDenied) {
			return err
		}
		c.Auth = append(c.Auth, fmt.Sprintf("user %s roles=%q reads-all=%t", name, user.Roles, err == nil))
	}

	roles, err := auth.RoleList(ctx, &pb.AuthRoleListRequest{})
	if err != nil {
		return err
	}
	for _, name := range roles.Roles {
		role, err := auth.RoleGet(ctx, &pb.AuthRoleGetRequest{Role: name})
		if err != nil {
			return err
		}
		for _, p := range role.Perm {
			c.Auth = append(c.Auth, fmt.Sprintf("role %s %s %q to %q", name, p.PermType, p.Key, p.RangeEnd))
		}
	}
	return nil
}

// brief returns a short value quoted, and the length and a hash of a long one.
func brief(value []byte) string {
	if len(value) <= 32 {
		return fmt.Sprintf("%q", value)
	}
	sum := sha256.Sum256(value)
	return fmt.Sprintf("(%d bytes, %x)", len(value), sum[:8])
}
