package load

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"flotilla/client"
	"flotilla/integration/chaos/judge"
	"flotilla/integration/etcd/rig"
	"flotilla/internal/testutil/history"
)

const (
	// adminTimeout is the timeout of one attempt to create or delete a keyspace.
	adminTimeout = 5 * time.Second
	// compactInterval is the time between the compactions of a long-lived keyspace. Each compaction
	// keeps the history that was written since the previous compaction.
	compactInterval = 20 * time.Second
)

// keyspace is the load's access to one keyspace: a connection to each node, and helpers for
// requests.
//
// Some workloads use a fresh keyspace for each short round, and delete it afterwards. Others use a
// long-lived one, which is compacted now and then, and whose hashes are compared at the end. A
// check that fails is recorded with board.Reject, which fails the run.
//
// Loops call Load.pace between their requests. It sleeps, waits while the load is paused, and
// returns false once the given context has ended.
type keyspace struct {
	load *Load
	name string
	// nodes returns the nodes that the keyspace's clients may ask.
	nodes func() []Node
	conns *pool[*grpc.ClientConn]
	// asRoot returns a context with the credentials of the user root, for a keyspace that requires
	// a login. By default it returns the context unchanged.
	asRoot func(context.Context, *grpc.ClientConn) (context.Context, error)
}

func (l *Load) newKeyspace(name string, nodes func() []Node) *keyspace {
	return &keyspace{
		load: l, name: name, nodes: nodes,
		conns: newPool(nodes, func(_ context.Context, n Node) (*grpc.ClientConn, error) {
			return l.dialEtcd(name, n)
		}),
		asRoot: func(ctx context.Context, _ *grpc.ClientConn) (context.Context, error) {
			return ctx, nil
		},
	}
}

// longLivedKeyspace returns a keyspace that lasts for the run, and creates it at the first call. If
// the cluster under test is etcd, all names mean its only keyspace.
func (l *Load) longLivedKeyspace(ctx context.Context, name string) (*keyspace, error) {
	name = l.uniqueName(name)
	if l.cfg.Etcd {
		name = rig.Default
	}
	if i := slices.IndexFunc(l.keyspaces, func(k *keyspace) bool { return k.name == name }); i >= 0 {
		return l.keyspaces[i], nil
	}
	if !l.cfg.Etcd {
		if _, err := l.native.CreateKeyspace(ctx, name); err != nil {
			return nil, err
		}
	}

	k := l.newKeyspace(name, l.cfg.Nodes)
	l.keyspaces = append(l.keyspaces, k)
	// At the end of the run, compare the nodes' hashes of the keyspace.
	l.finalChecks = append(l.finalChecks, k.compareHashes)
	// Wait until every node serves the keyspace.
	for _, n := range l.cfg.Nodes() {
		err := retry(ctx, requestTimeout, func(ctx context.Context) error {
			_, err := k.revision(ctx, n)
			return err
		})
		if err != nil {
			return nil, fmt.Errorf("read keyspace %s at node %d: %w", name, n.ID, err)
		}
	}
	return k, nil
}

// deleteKeyspace deletes the keyspace of a round. It retries until the keyspace is gone or the run
// is abandoned, because leftover keyspaces would pile up and eventually stop the rounds. Each
// attempt is reported as a write to group 0, which holds the list of keyspaces.
func (l *Load) deleteKeyspace(name string) {
	var err error
	for l.pace(l.ctx, retryDelay) {
		_, err = l.request(
			Sample{Workload: Rounds, Group: "group 0", Write: true},
			adminTimeout,
			func(ctx context.Context) error {
				return l.native.DeleteKeyspace(ctx, name)
			},
		)
		if err == nil || errors.Is(err, client.ErrNotFound) {
			return
		}
	}
	if err != nil {
		l.board.Reject(judge.RealLoad, "keyspace %s could not be deleted: %v", name, err)
	}
}

// connTo returns a working connection to n. If the connection does not come up, it returns
// errNotSent.
func (k *keyspace) connTo(ctx context.Context, n Node) (*grpc.ClientConn, error) {
	conn, err := k.conns.to(ctx, n)
	if err != nil {
		return nil, err
	}
	return conn, awaitReady(ctx, conn)
}

// rootConnTo is connTo for a request that needs all rights. The request must use the returned
// context.
func (k *keyspace) rootConnTo(ctx context.Context, n Node) (context.Context, *grpc.ClientConn, error) {
	conn, err := k.connTo(ctx, n)
	if err == nil {
		ctx, err = k.asRoot(ctx, conn)
	}
	return ctx, conn, err
}

// sender sends one request on a connection.
type sender func(context.Context, *grpc.ClientConn) error

// request makes one request to node n by calling send, and reports it as a sample. s has the fields
// of that sample that are known in advance.
func (k *keyspace) request(s Sample, n Node, timeout time.Duration, send sender) (history.Outcome, error) {
	s.Group, s.Node = k.name, n.ID
	return k.load.request(s, timeout, func(ctx context.Context) error {
		conn, err := k.connTo(ctx, n)
		if err != nil {
			return err
		}
		return send(ctx, conn)
	})
}

// read makes a request of the workload w with the usual timeout, and reports it as a read.
func (k *keyspace) read(w Workload, n Node, send sender) error {
	_, err := k.request(Sample{Workload: w}, n, requestTimeout, send)
	return err
}

// write is like read, but reports the request as a write.
func (k *keyspace) write(w Workload, n Node, send sender) error {
	_, err := k.request(Sample{Workload: w, Write: true}, n, requestTimeout, send)
	return err
}

// kvOf returns etcd's own key-value client, working over conn.
func kvOf(conn *grpc.ClientConn) clientv3.KV {
	return clientv3.NewKVFromKVClient(pb.NewKVClient(conn), nil)
}

// revision reads the current revision at n.
func (k *keyspace) revision(ctx context.Context, n Node) (int64, error) {
	ctx, conn, err := k.rootConnTo(ctx, n)
	if err != nil {
		return 0, err
	}
	// The key does not matter, only the header of the answer.
	got, err := kvOf(conn).Get(ctx, "any")
	if err != nil {
		return 0, err
	}
	return got.Header.Revision, nil
}

// compactedKeyspace is longLivedKeyspace for a keyspace that gets so many writes that it has to be
// compacted.
func (l *Load) compactedKeyspace(ctx context.Context, name string) (*keyspace, error) {
	known := len(l.keyspaces)
	k, err := l.longLivedKeyspace(ctx, name)
	// Several workloads may share the keyspace. Only the call that has created it starts the
	// compactions.
	if err == nil && len(l.keyspaces) > known {
		l.tasks.Go(k.keepCompacting)
	}
	return k, err
}

// keepCompacting compacts the keyspace now and then, to keep its history short, until the clients
// are told to stop. It is not a workload, so it reports no samples.
func (k *keyspace) keepCompacting() {
	r := k.load.random("compact", k.name)
	// earlier is the revision that the previous iteration has read, or 0 if it could not.
	var earlier int64
	for k.load.pace(k.load.running, jitter(r, compactInterval)) {
		n := pick(r, k.nodes())
		ctx, cancel := context.WithTimeout(k.load.ctx, requestTimeout)
		if ctx, conn, err := k.rootConnTo(ctx, n); err == nil && earlier > 0 {
			_, _ = kvOf(conn).Compact(ctx, earlier) // The next compaction makes up for a failure.
		}
		earlier, _ = k.revision(ctx, n)
		cancel()
	}
}

// compareHashes asks every node for its hash of the keyspace at one revision, and hands the hashes
// to the board, which checks that they are equal. A node without a replica forwards the request.
func (k *keyspace) compareHashes() {
	err := retry(k.load.ctx, adminTimeout, func(ctx context.Context) error {
		nodes := k.nodes()
		revision, err := k.revision(ctx, nodes[0])
		if err != nil {
			return fmt.Errorf("node %d: %w", nodes[0].ID, err)
		}

		hashes := map[int]judge.Hash{}
		for _, n := range nodes {
			hashes[n.ID], err = k.hash(ctx, n, revision)
			if err != nil {
				return fmt.Errorf("node %d: %w", n.ID, err)
			}
			// A compaction that was still under way may have been applied between the requests. The
			// hashes cannot be compared then, so try again.
			if hashes[n.ID].Compacted != hashes[nodes[0].ID].Compacted {
				return fmt.Errorf("the nodes have compacted at different revisions: %+v", hashes)
			}
		}
		k.load.board.Hashes(k.name, revision, hashes)
		return nil
	})
	if err != nil {
		k.load.board.Reject(judge.Hashes, "undecided: keyspace %s: %v", k.name, err)
	}
}

func (k *keyspace) hash(ctx context.Context, n Node, revision int64) (judge.Hash, error) {
	ctx, conn, err := k.rootConnTo(ctx, n)
	if err != nil {
		return judge.Hash{}, err
	}
	h, err := pb.NewMaintenanceClient(conn).HashKV(ctx, &pb.HashKVRequest{Revision: revision})
	return judge.Hash{Sum: h.GetHash(), Compacted: h.GetCompactRevision()}, err
}
