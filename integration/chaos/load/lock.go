package load

import (
	"context"
	"math/rand/v2"
	"strconv"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	lockpb "go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc"

	"flotilla/integration/chaos/judge"
)

const (
	lockClients = 3
	// lockPause is the mean pause of a client between two attempts to lock, and after each write. A
	// client makes two writes under the lock, so the others mostly wait.
	lockPause   = 300 * time.Millisecond
	lockSeconds = 4 // the TTL of the lease of a lock key, which is never renewed

	lockName = "lock"
	fenceKey = "fence" // holds the token of the last holder that wrote
)

// startLocks starts the clients that check that etcd's lock has only one holder at a time.
//
// Each client that wants the lock creates a key under lockName, with a lease. The revision that
// created the key is the client's token, and the lowest token holds the lock. The holder writes its
// token to fenceKey, in a transaction that succeeds only if its key still exists. The run's board
// then checks that no lower token was still waiting.
//
// The clients run until l.running ends. l.pace sleeps between their steps, and returns false once
// they are to stop. k.read, k.write and k.request send one request to a node, and record it in the
// statistics of the workload Locks.
func (l *Load) startLocks(ctx context.Context) error {
	k, err := l.compactedKeyspace(ctx, secondKeyspace)
	if err != nil {
		return err
	}
	for i := range lockClients {
		l.tasks.Go(func() {
			for r := l.random("locks", i); l.pace(l.running, jitter(r, lockPause)); {
				k.holdLock(r)
			}
		})
	}
	return nil
}

// holdLock takes the lock at one node, and writes under it at random nodes. It usually releases the
// lock by revoking its lease, but now and then lets the lease expire.
func (k *keyspace) holdLock(r *rand.Rand) {
	l := k.load
	n := l.anyNode(r)
	lease, err := k.grant(Locks, n, lockSeconds)
	if err != nil {
		return
	}
	// One time in twenty, the lease is left to expire.
	if r.IntN(20) > 0 {
		defer k.revoke(l.anyNode(r), lease.ID)
	}

	var lockKey string
	// The Sample does not mark this request as a write, because the time spent waiting for other
	// holders is not the latency of a write. refusalTimeout serves here only as a timeout that is
	// longer than the usual one.
	_, err = k.request(
		Sample{Workload: Locks},
		n,
		refusalTimeout,
		func(ctx context.Context, conn *grpc.ClientConn) error {
			won, err := lockpb.NewLockClient(conn).Lock(ctx, &lockpb.LockRequest{
				Name:  []byte(lockName),
				Lease: lease.ID,
			})
			lockKey = string(won.GetKey())
			return err
		},
	)
	if err != nil {
		return
	}

	// The holder's fencing token is the revision that created its lock key. It stays 0 if the key
	// cannot be read or is gone, and then the client writes nothing.
	var token int64
	_ = k.read(Locks, n, func(ctx context.Context, conn *grpc.ClientConn) error {
		got, err := kvOf(conn).Get(ctx, lockKey)
		if err == nil && len(got.Kvs) > 0 {
			token = got.Kvs[0].CreateRevision
		}
		return err
	})
	for i := 0; i < 2 && token != 0; i++ {
		k.writeFenced(l.anyNode(r), lockKey, token)
		if !l.pace(l.running, jitter(r, lockPause)) {
			return
		}
	}
}

// writeFenced writes the holder's token to fenceKey if its lock key still exists. It reports what
// the transaction saw to the board, which checks it.
func (k *keyspace) writeFenced(n Node, lockKey string, token int64) {
	_ = k.write(Locks, n, func(ctx context.Context, conn *grpc.ClientConn) error {
		// The same transaction reads the queue of all who hold or await the lock, and the token of
		// the previous writer.
		fenced := kvOf(conn).Txn(ctx).If(clientv3.Compare(clientv3.CreateRevision(lockKey), "=", token)).Then(
			clientv3.OpGet(lockName+"/", clientv3.WithPrefix()),
			clientv3.OpPut(fenceKey, strconv.FormatInt(token, 10), clientv3.WithPrevKV()),
		)
		got, err := fenced.Commit()
		if err != nil || !got.Succeeded {
			return err
		}
		write := judge.LockedWrite{Revision: got.Header.Revision, Token: token}
		for _, kv := range got.Responses[0].GetResponseRange().GetKvs() {
			write.Queue = append(write.Queue, kv.CreateRevision)
		}
		// The first holder finds no previous value, which gives 0.
		write.Fence, _ = strconv.ParseInt(string(got.Responses[1].GetResponsePut().GetPrevKv().GetValue()), 10, 64)
		k.load.board.LockedWrite(write)
		return nil
	})
}

// revoke tries once to end a lease. If that fails, the lease expires.
func (k *keyspace) revoke(n Node, lease int64) {
	_ = k.write(Locks, n, func(ctx context.Context, conn *grpc.ClientConn) error {
		_, err := pb.NewLeaseClient(conn).LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: lease})
		return err
	})
}
