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
	// The user may read and write the keys that begin with userPrefix, and no others. foreignKey is
	// a key outside that prefix.
	user, userPrefix, foreignKey = "app", "app/", "other/key"
	password                     = "for tests only"

	// A session logs in once, and then uses its token for stepsPerLogin steps, with a pause of
	// about loginPause before each. Logins are kept rare because each costs a node tens of
	// milliseconds of processor time.
	loginPause, stepsPerLogin = 500 * time.Millisecond, 8
	// userKeys is the number of different keys that the user writes.
	userKeys = 64
)

// logins is the client of the workload Logins. It checks that a user's token gives exactly that
// user's rights at every node, while faults are injected.
//
// It works in a keyspace with Auth on, and runs one session after another. A session logs in at a
// random node, and presents the token to random nodes. Requests within the user's rights must
// behave normally, and requests beyond them must be denied.
//
// Every allowed put is recorded in writeLog, which checks the results of later reads. Violations go
// to the load's board, which collects the run's verdicts under the names of judges, such as
// judge.Rights.
//
// Every request is counted as a sample of the workload. The method read sends a request that counts
// as a read, whatever the request does. The method pace of the load sleeps, and returns false once
// the clients are to stop.
type logins struct {
	*keyspace
	random   *rand.Rand
	writeLog *judge.WriteLog
}

// startLogins creates the keyspace and its user, turns Auth on, and starts the client.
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
	// The functions in finalChecks run once all clients have ended.
	l.finalChecks = append(l.finalChecks, client.readBack)
	return nil
}

// rootLogin returns a function that adds the token of the user root to a context. The load's own
// tasks, such as reading everything back, call it as keyspace.asRoot to get all rights. The
// function reuses a token for the duration adminTimeout, so that a task that visits all nodes logs
// in only once.
func rootLogin() func(context.Context, *grpc.ClientConn) (context.Context, error) {
	type cachedToken struct {
		token string
		at    time.Time
	}
	var last atomic.Pointer[cachedToken]
	return func(ctx context.Context, conn *grpc.ClientConn) (context.Context, error) {
		if f := last.Load(); f != nil && time.Since(f.at) < adminTimeout {
			return withToken(ctx, f.token), nil
		}
		token, err := login(ctx, conn, "root", password)
		if err == nil {
			last.Store(&cachedToken{token: token, at: time.Now()})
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

// session logs in at one node, and then uses the token at random nodes, both within the user's
// rights and beyond them. One session in four ends by trying a wrong password.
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
				_, err := kvOf(conn).Put(withToken(ctx, token), foreignKey, l.uniqueValue())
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
	key, value := userPrefix+strconv.Itoa(client.random.IntN(userKeys)), l.uniqueValue()
	// Record the put before it is sent. The call of ended adds its outcome, against which later
	// reads are judged.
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

// mustFail sends a request that every node must deny with the error denial. what describes the
// request for the report. If the node grants it, the judge Rights fails. Any error other than
// denial may come from an injected fault, and is not judged.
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

// readBack reads the whole keyspace at the end of the run, and has writeLog check what it finds.
// That also reveals a forbidden put that was applied, because writeLog has no record of it.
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
