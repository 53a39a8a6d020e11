package load

import (
	"context"
	"math/rand/v2"
	"strconv"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"flotilla/integration/chaos/judge"
	"flotilla/integration/etcd/rig"
)

const (
	guardedKeyspace = "guarded"
	// The user may read and write below its prefix, and nothing else.
	user, userPrefix, foreignKey = "app", "app/", "other/key"
	password                     = "for tests only"

	// A session logs in once and uses the token for stepsPerLogin steps, about loginPause apart,
	// because a login costs a node tens of milliseconds of processor time.
	loginPause, stepsPerLogin = 500 * time.Millisecond, 8
	userKeys                  = 64
)

// logins is the client of the workload Logins. It works in a keyspace with Auth on, and checks that
// a user's token gives exactly that user's rights at every node.
type logins struct {
	*keyspace
	random   *rand.Rand
	writeLog *judge.WriteLog
}

func (l *Load) startLogins(ctx context.Context) error {
	k, err := l.compactedKeyspace(ctx, guardedKeyspace)
	if err != nil {
		return err
	}

	conn, err := k.connTo(ctx, l.cfg.Nodes()[0])
	if err != nil {
		return err
	}

	auth := clientv3.NewAuthFromAuthClient(pb.NewAuthClient(conn), nil)
	err = rig.AddUser(ctx, auth, user, password, userPrefix, clientv3.PermissionType(clientv3.PermReadWrite))
	if err != nil {
		return err
	}
	if err := rig.EnableAuth(ctx, auth, password); err != nil {
		return err
	}

	k.asRoot = rootLogin()
	client := &logins{keyspace: k, random: l.random("logins"), writeLog: l.board.NewWriteLog(k.name)}
	l.tasks.Go(func() {
		for l.pace(l.running, loginPause) {
			client.session()
		}
	})
	l.readBacks = append(l.readBacks, client.readBack)
	return nil
}

// rootLogin returns a function that adds root's token to a context. It is for keyspace.asRoot,
// through which the load's own tasks, such as reading everything back, get all rights. The function
// caches its token for adminTimeout, so that one login serves a task that visits all nodes.
func rootLogin() func(context.Context, *grpc.ClientConn) (context.Context, error) {
	type fresh struct {
		token string
		at    time.Time
	}
	var last atomic.Pointer[fresh]
	return func(ctx context.Context, conn *grpc.ClientConn) (context.Context, error) {
		if f := last.Load(); f != nil && time.Since(f.at) < adminTimeout {
			return withToken(ctx, f.token), nil
		}
		token, err := login(ctx, conn, "root", password)
		if err == nil {
			last.Store(&fresh{token: token, at: time.Now()})
		}
		return withToken(ctx, token), err
	}
}

func login(ctx context.Context, conn *grpc.ClientConn, name, password string) (token string, err error) {
	response, err := pb.NewAuthClient(conn).Authenticate(ctx, &pb.AuthenticateRequest{Name: name, Password: password})
	return response.GetToken(), err
}

func withToken(ctx context.Context, token string) context.Context {
	return metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, token)
}

// session logs in at one node and uses the token at the others, within the user's rights and
// beyond them.
func (client *logins) session() {
	l := client.load
	var token string
	err := client.read(Logins, l.anyNode(client.random), func(ctx context.Context, conn *grpc.ClientConn) (err error) {
		token, err = login(ctx, conn, user, password)
		return err
	})
	if err != nil {
		return
	}

	for i := 0; i < stepsPerLogin && l.pace(l.running, jitter(client.random, loginPause)); i++ {
		client.putAndGet(token)
		client.mustFail(
			"a put outside the user's prefix",
			rpctypes.ErrPermissionDenied,
			func(ctx context.Context, conn *grpc.ClientConn) error {
				_, err := kvOf(conn).Put(withToken(ctx, token), foreignKey, l.value())
				return err
			},
		)
	}
	if client.random.IntN(4) == 0 && l.pace(l.running, 0) {
		client.mustFail(
			"a login with a wrong password",
			rpctypes.ErrAuthFailed,
			func(ctx context.Context, conn *grpc.ClientConn) error {
				_, err := login(ctx, conn, user, "wrong")
				return err
			},
		)
	}
}

// putAndGet puts one of the user's keys and reads it back, each at a random node.
func (client *logins) putAndGet(token string) {
	l := client.load
	key, value := userPrefix+strconv.Itoa(client.random.IntN(userKeys)), l.value()
	// Note the put before it is sent. ended adds its outcome, against which later reads are judged.
	ended := client.writeLog.Put(key, value)
	var revision int64
	sample := Sample{Workload: Logins, Write: true}
	outcome, _ := client.request(
		sample,
		l.anyNode(client.random),
		requestTimeout,
		func(ctx context.Context, conn *grpc.ClientConn) error {
			put, err := kvOf(conn).Put(withToken(ctx, token), key, value)
			if err == nil {
				revision = put.Header.Revision
			}
			return err
		},
	)
	ended(outcome, revision)
	n, began := l.anyNode(client.random), time.Now()
	_ = client.read(Logins, n, func(ctx context.Context, conn *grpc.ClientConn) error {
		found, err := itemsOn(withToken(ctx, token), conn, key)
		if err == nil {
			client.writeLog.Read(n.ID, began, key, found[key])
		}
		return err
	})
}

// mustFail makes a request that no node may grant. The expected denial counts as a success. Any
// other error may come from a fault, and is not judged.
func (client *logins) mustFail(what string, denial error, send sender) {
	n, board := client.load.anyNode(client.random), client.load.board
	_ = client.read(Logins, n, func(ctx context.Context, conn *grpc.ClientConn) error {
		switch err := send(ctx, conn); {
		case err == nil:
			board.Reject(judge.Rights, "node %d granted %s", n.ID, what)
		case rpctypes.Error(err) != denial:
			return err
		}
		board.Count(judge.Rights, 1)
		return nil
	})
}

// readBack reads the whole keyspace, so the write log also finds a forbidden put that was applied.
func (client *logins) readBack() {
	began := time.Now()
	err := retry(client.load.ctx, refusalTimeout, func(ctx context.Context) error {
		found, err := client.items(ctx, client.load.anyNode(client.random), "", clientv3.WithPrefix())
		if err == nil {
			client.writeLog.ReadAll(began, found)
		}
		return err
	})
	if err != nil {
		client.load.board.Reject(judge.NothingLost, "undecided: read %s back: %v", client.name, err)
	}
}
