//go:build e2e

package integration

import (
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/crypto/bcrypt"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"flotilla/integration/internal/testbed"
	"flotilla/server/backup"
	"flotilla/server/backup/bucket"
)

const (
	tenantPassword = "secret"
	// heldLease outlasts the test. briefLease is granted just before the loss, and nobody
	// renews it.
	heldLease, heldSeconds   = 1, 3600
	briefLease, briefSeconds = 2, 5
	// requestTimeout is what an etcd client commonly allows a request.
	requestTimeout = 10 * time.Second
)

// passwordHash has the lowest cost, so that thousands of logins take little processor time.
var passwordHash = sync.OnceValue(func() string {
	// it fails only for a long password
	hash, _ := bcrypt.GenerateFromPassword([]byte(tenantPassword), bcrypt.MinCost)
	return base64.StdEncoding.EncodeToString(hash)
})

// witness is the client of one tenant, and remembers what was acknowledged. It is the user "app",
// who may use the keys below "app/". One goroutine at a time may use it.
type witness struct {
	name string
	conn *grpc.ClientConn
	// mebibytes counts its large values.
	mebibytes int
	token     string
	// revisions has the revision of each key. Every key is written once, and a small one has its
	// name as its value.
	revisions map[string]int64
	last      int64
	attempts  int
	// lostAt is the last revision before the keyspace lost its quorum, or 0 if it has kept it.
	lostAt int64
}

// connect makes the node at addr the one that w uses.
func (w *witness) connect(addr string) (err error) {
	w.close()
	w.conn, err = grpc.NewClient("passthrough:///"+addr, grpc.WithAuthority(w.name+".localhost"), grpc.WithNoProxy(),
		grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithUnaryInterceptor(repeatIfUnavailable))
	return err
}

// onlyOnce is the key of a context whose requests are not repeated.
type onlyOnce struct{}

// repeatIfUnavailable gets the set-up and the checks through the elections of a busy machine. What
// a repetition finds to exist, the first try has made.
func repeatIfUnavailable(
	ctx context.Context,
	method string,
	request, reply any,
	conn *grpc.ClientConn,
	send grpc.UnaryInvoker,
	o ...grpc.CallOption,
) error {
	err := send(ctx, method, request, reply, conn, o...)
	for tries := 1; tries < 10 && ctx.Value(onlyOnce{}) == nil && status.Code(err) == codes.Unavailable &&
		testbed.Sleep(ctx, time.Second); tries++ {
		err = send(ctx, method, request, reply, conn, o...)
		if strings.HasSuffix(fmt.Sprint(err), "already exists") {
			return nil
		}
	}
	return err
}

func (w *witness) close() {
	if w.conn != nil {
		_ = w.conn.Close() // nothing is under way
	}
}

// asApp calls do with the token of the user "app". As etcd's clients do, it logs in again if the
// token is refused.
func (w *witness) asApp(ctx context.Context, do func(context.Context) error) (err error) {
	if w.token != "" {
		err = do(metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, w.token))
		if !errors.Is(err, rpctypes.ErrGRPCInvalidAuthToken) {
			return err
		}
	}
	login, err := pb.NewAuthClient(w.conn).Authenticate(ctx, &pb.AuthenticateRequest{
		Name:     "app",
		Password: tenantPassword,
	})
	w.token = login.GetToken()
	if err != nil {
		return fmt.Errorf("log in: %w", err)
	}
	return do(metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, w.token))
}

func errorOf[T any](_ T, err error) error { return err }

// furnish gives a new keyspace its keys, a lease and two users, and turns Auth on.
func (w *witness) furnish(ctx context.Context) error {
	auth := pb.NewAuthClient(w.conn)
	rights := &authpb.Permission{PermType: authpb.Permission_READWRITE, Key: []byte("app/"), RangeEnd: []byte("app0")}
	return errors.Join(
		w.fill(ctx),
		errorOf(auth.UserAdd(ctx, &pb.AuthUserAddRequest{
			Name:    "root",
			Options: &authpb.UserAddOptions{NoPassword: true},
		})),
		errorOf(auth.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"})),
		errorOf(auth.RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: "app"})),
		errorOf(auth.RoleGrantPermission(ctx, &pb.AuthRoleGrantPermissionRequest{Name: "app", Perm: rights})),
		w.addApp(ctx),
		errorOf(auth.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: "app", Role: "app"})),
		errorOf(auth.AuthEnable(ctx, &pb.AuthEnableRequest{})),
		w.putLeased(ctx, "app/held", heldLease, heldSeconds),
		w.write(ctx),
	)
}

// hashing bounds the users that are being added. A node refuses passwords that it cannot hash
// in time.
var hashing = make(chan struct{}, 2)

// addApp adds the user "app". As in etcd, only a change of the password takes a client's own hash.
func (w *witness) addApp(ctx context.Context) error {
	auth := pb.NewAuthClient(w.conn)
	hashing <- struct{}{}
	_, err := auth.UserAdd(ctx, &pb.AuthUserAddRequest{Name: "app", Password: "first"})
	<-hashing
	return errors.Join(err, errorOf(auth.UserChangePassword(
		ctx,
		&pb.AuthUserChangePasswordRequest{Name: "app", HashedPassword: passwordHash()},
	)))
}

func (w *witness) fill(ctx context.Context) error {
	return inParallel(4, w.mebibytes, func(i int) error {
		key, value := mebibyte(i)
		return errorOf(pb.NewKVClient(w.conn).Put(ctx, &pb.PutRequest{Key: key, Value: value}))
	})
}

// inParallel calls do for each number below n, width at a time, and returns the first error.
func inParallel(width, n int, do func(int) error) error {
	var calls errgroup.Group
	calls.SetLimit(width)
	for i := range n {
		calls.Go(func() error { return do(i) })
	}
	return calls.Wait()
}

// errRevisionFell is an answer that no repetition can make good.
var errRevisionFell = errors.New("the revision has not risen")

// errBrokenPromise is any other wrong answer, such as a read that lacks an acknowledged write.
var errBrokenPromise = errors.New("broken promise")

func (w *witness) put(ctx context.Context, key string, lease int64) error {
	return w.asApp(ctx, func(ctx context.Context) error {
		put, err := pb.NewKVClient(w.conn).Put(ctx, &pb.PutRequest{Key: []byte(key), Value: []byte(key), Lease: lease})
		if err != nil {
			return err
		}
		if put.Header.Revision <= w.last {
			return fmt.Errorf("%w: %d follows %d", errRevisionFell, put.Header.Revision, w.last)
		}
		w.last = put.Header.Revision
		if lease != briefLease {
			w.revisions[key] = w.last
		}
		return nil
	})
}

func (w *witness) putLeased(ctx context.Context, key string, lease, seconds int64) error {
	err := w.asApp(ctx, func(ctx context.Context) error {
		return errorOf(pb.NewLeaseClient(w.conn).LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: lease, TTL: seconds}))
	})
	if err != nil {
		return err
	}
	return w.put(ctx, key, lease)
}

// writeOnce is write without a repetition.
func (w *witness) writeOnce(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithValue(ctx, onlyOnce{}, true), requestTimeout)
	defer cancel()
	return w.write(ctx)
}

// write puts a new key.
func (w *witness) write(ctx context.Context) error {
	w.attempts++
	return w.put(ctx, fmt.Sprint("app/key/", w.attempts), 0)
}

// verify checks the keys, revisions, leases and users of the keyspace.
func (w *witness) verify(ctx context.Context) error {
	w.token = "" // the password must work too
	return w.asApp(ctx, func(ctx context.Context) error {
		return errors.Join(
			w.verifyKeys(ctx),
			w.verifyLargeValues(ctx),
			w.verifyLease(ctx),
			w.verifyRights(ctx),
			w.verifyHistory(ctx),
		)
	})
}

func (w *witness) verifyKeys(ctx context.Context) error {
	small, err := pb.NewKVClient(w.conn).Range(ctx, &pb.RangeRequest{
		Key:      []byte("app/"),
		RangeEnd: []byte("app/large/"),
	})
	if err != nil {
		return err
	}

	found := map[string]int64{}
	for _, kv := range small.Kvs {
		if bytes.Equal(kv.Key, kv.Value) {
			found[string(kv.Key)] = kv.ModRevision
		}
	}

	for key, revision := range w.revisions {
		if found[key] != revision {
			return fmt.Errorf("%w: %s was acknowledged at revision %d, and is found at %d",
				errBrokenPromise, key, revision, found[key])
		}
	}
	return nil
}

func (w *witness) verifyLargeValues(ctx context.Context) error {
	return inParallel(4, w.mebibytes, func(i int) error {
		key, want := mebibyte(i)
		got, err := pb.NewKVClient(w.conn).Range(ctx, &pb.RangeRequest{Key: key})
		if err == nil && (len(got.Kvs) != 1 || !bytes.Equal(got.Kvs[0].Value, want)) {
			err = fmt.Errorf("%s is lost or changed", key)
		}
		return err
	})
}

func (w *witness) verifyLease(ctx context.Context) error {
	lease, err := pb.NewLeaseClient(w.conn).LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: heldLease, Keys: true})
	if err == nil &&
		(lease.TTL <= 0 || lease.GrantedTTL != heldSeconds || len(lease.Keys) != 1 ||
			string(lease.Keys[0]) != "app/held") {
		err = fmt.Errorf("the lease has changed: %v", lease)
	}
	return err
}

func (w *witness) verifyRights(ctx context.Context) error {
	_, err := pb.NewKVClient(w.conn).Range(ctx, &pb.RangeRequest{Key: []byte("other")})
	if !errors.Is(err, rpctypes.ErrGRPCPermissionDenied) {
		return fmt.Errorf("a read beyond the user's role ends with %v", err)
	}
	return nil
}

// verifyHistory demands that a recovered keyspace refuses the revision after its last one, which
// the lost nodes may have given out. Any other keyspace must still have its history.
func (w *witness) verifyHistory(ctx context.Context) error {
	revision, want := w.revisions["app/held"], error(nil)
	if w.lostAt != 0 {
		revision, want = w.lostAt+1, rpctypes.ErrGRPCCompacted
	}
	_, err := pb.NewKVClient(w.conn).Range(ctx, &pb.RangeRequest{Key: []byte("app/held"), Revision: revision})
	if !errors.Is(err, want) {
		return fmt.Errorf("a read of revision %d ends with %v, want %v", revision, err, want)
	}
	return nil
}

// briefLeaseEnded returns nil once the key of the lease that nobody renews is gone.
func (w *witness) briefLeaseEnded(ctx context.Context) error {
	return w.asApp(ctx, func(ctx context.Context) error {
		got, err := pb.NewKVClient(w.conn).Range(ctx, &pb.RangeRequest{Key: []byte("app/brief")})
		if err == nil && got.Count > 0 {
			err = errors.New("a lease that nobody renews has not ended")
		}
		return err
	})
}

// checkShipped returns nil if a bucket has the last write of each of the tenants.
func checkShipped(ctx context.Context, at bucket.Location, tenants []*witness) error {
	reader, err := backup.Open(ctx, backup.Source{Location: at})
	if err != nil {
		return err
	}
	defer reader.Close()
	spans, err := reader.List(ctx, "")
	shipped := map[string]int64{}
	for _, span := range spans {
		shipped[span.Name] = max(shipped[span.Name], span.ToRevision)
	}
	i := slices.IndexFunc(tenants, func(w *witness) bool { return shipped[w.name] < w.last })
	if err == nil && i >= 0 {
		err = fmt.Errorf("it has revision %d of %s, want %d",
			shipped[tenants[i].name], tenants[i].name, tenants[i].last)
	}
	return err
}
