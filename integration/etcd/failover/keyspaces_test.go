package failover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	electionpb "go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	lockpb "go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc"

	"flotilla/integration/etcd/rig"
	"flotilla/internal/format/level"
	"flotilla/internal/testutil/testenv"
)

// A lease of up to a minute is renewed in the leader's memory, and a longer one through the log.
var leaseSeconds = []int64{60, 600}

// keyspace has etcd's client for each node, and one with all endpoints for trial.anyNode.
type keyspace struct {
	clients map[*node]func() (*clientv3.Client, error)
}

// startKeyspaces gives tr a cluster of flotilla with its keyspaces.
func startKeyspaces(tr *trial) {
	t := tr.t
	cluster := rig.StartInTest(t, testenv.FastDir(), rig.Options{
		Server: rig.Flotilla,
		Nodes:  len(tr.nodes),
		Secure: true,
		Places: tr.places,
		Flags:  []string{"--replication", strconv.Itoa(*replicaCount)},
	})
	for i, n := range tr.nodes {
		n.Node = cluster.Members[i]
		tr.await(n.checkTopLevel)
	}
	tr.anyNode = &node{}

	create := []string{"keyspace", "create"}
	for i := range *groupCount {
		create = append(create, fmt.Sprint("tenant-", i))
	}
	_, err := cluster.Admin(t.Context(), create...)
	must(t, err)

	must(t, rig.Eventually(t.Context(), func(ctx context.Context) error {
		status, err := tr.nodes[0].status(ctx, "")
		tr.groups = nil
		for _, g := range status.Groups {
			if g.Keyspace != "" && g.Keyspace != rig.Default {
				k := connect(tr, cluster, g.Keyspace)
				added := &group{id: g.ID, round: k.round, latest: k.revision}
				added.ledger.base = 1 // the revision of an empty keyspace
				tr.groups = append(tr.groups, added)
			}
		}
		if len(tr.groups) != *groupCount {
			return errors.Join(err, fmt.Errorf("status lists %d of the keyspaces", len(tr.groups)))
		}
		return nil
	}))
}

// checkTopLevel returns an error until the new cluster has reached the highest upgrade level at n.
func (n *node) checkTopLevel(ctx context.Context) error {
	reached, err := n.Metric(ctx, "flotilla_upgrade_level")
	if err == nil && reached < float64(level.Top) {
		return fmt.Errorf("%v is at level %v", n, reached)
	}
	return err
}

// connect prepares the clients of a keyspace. Each connects when it is first used.
func connect(tr *trial, cluster *rig.Cluster, name string) *keyspace {
	secure, err := rig.ClientTLS(cluster.AdminCertificate(), rig.ServerName(name))
	must(tr.t, err)
	k := &keyspace{clients: map[*node]func() (*clientv3.Client, error){}}
	endpoints := map[*node][]string{tr.anyNode: cluster.Endpoints()}
	for _, n := range tr.nodes {
		endpoints[n] = []string{n.Addr}
	}
	for n, addrs := range endpoints {
		cfg := rig.Config(secure, name, addrs...)
		cfg.DialOptions = append(cfg.DialOptions, grpc.WithChainUnaryInterceptor(noteAttempt))
		k.clients[n] = sync.OnceValues(func() (*clientv3.Client, error) {
			client, err := clientv3.New(cfg)
			if err == nil {
				tr.t.Cleanup(func() { _ = client.Close() })
			}
			return client, err
		})
	}
	return k
}

// firstFailure is the key of a context's value of type *error, which gets the error of the first
// attempt at a call that fails.
type firstFailure struct{}

// noteAttempt runs inside the retries of etcd's client, and so sees the errors that those hide.
func noteAttempt(
	ctx context.Context,
	method string,
	request, reply any,
	conn *grpc.ClientConn,
	invoke grpc.UnaryInvoker,
	options ...grpc.CallOption,
) error {
	err := invoke(ctx, method, request, reply, conn, options...)
	if first, ok := ctx.Value(firstFailure{}).(*error); ok {
		*first = cmp.Or(*first, err)
	}
	return err
}

func (k *keyspace) revision(ctx context.Context, n *node) (int64, error) {
	client, err := k.clients[n]()
	if err != nil {
		return 0, err
	}
	r, err := client.Get(ctx, "any")
	if err != nil {
		return 0, err
	}
	return r.Header.Revision, nil
}

// round makes every kind of write once. It stops at a failure, because later steps need the
// earlier ones.
func (k *keyspace) round(w *writer) {
	r := &round{name: fmt.Sprintf("%d-%d", w.number, w.rounds), ledger: &w.group.ledger}
	r.ttl = leaseSeconds[(w.number+w.rounds)%len(leaseSeconds)]
	r.compacts = w.number == 0
	for _, s := range r.steps() {
		if !s.holdsLock {
			w.rest()
		}
		succeeded := w.write(s.kind, func(ctx context.Context, n *node) error {
			client, err := k.clients[n]()
			if err != nil {
				return err
			}
			var hidden error
			err = s.call(context.WithValue(ctx, firstFailure{}, &hidden), client)
			return cmp.Or(hidden, err)
		})
		if !succeeded {
			r.releaseLocks(w, k)
			return
		}
	}
}

// round is the state of one series of writes. A write that makes a revision enters it into the
// ledger. The others would fail if they were applied twice, as the second grant of a lease does, or
// make a later step fail if they were lost. Each step also checks the result that it gets.
type round struct {
	name     string // of its key and its role; no other round in the keyspace has it
	ttl      int64
	compacts bool // only one writer does, because a compaction fails after a later one
	ledger   *ledger

	revision int64 // of its latest write
	lease    clientv3.LeaseID
	lockKey  []byte
	leader   *electionpb.LeaderKey
}

type step struct {
	kind string
	call func(context.Context, *clientv3.Client) error
	// holdsLock says that the keyspace's other writers may be waiting, so no pause comes before.
	holdsLock bool
}

func (r *round) steps() []step {
	steps := []step{
		{kind: "grant", call: r.grant},
		{kind: "put", call: r.put},
		{kind: "txn", call: r.swap},
		{kind: "keep-alive", call: r.keepAlive},
		{kind: "delete", call: r.delete},
		{kind: "lock", call: r.lock},
		{kind: "txn", call: r.putUnderLock, holdsLock: true},
		{kind: "unlock", call: r.unlock, holdsLock: true},
		{kind: "put", call: r.putKeepingValue},
		{kind: "campaign", call: r.campaign},
		{kind: "proclaim", call: r.proclaim},
		{kind: "resign", call: r.resign},
		{kind: "revoke", call: r.revoke},
		{kind: "auth", call: r.addRole},
		{kind: "auth", call: r.deleteRole},
	}
	if r.compacts {
		steps = append(steps, step{kind: "compact", call: r.compact})
	}
	return steps
}

// releaseLocks revokes the lease of a round that has failed, so that the other writers can go on.
func (r *round) releaseLocks(w *writer, k *keyspace) {
	n := w.takeNode()
	defer n.inUse.RUnlock()
	ctx, cancel := context.WithTimeout(context.Background(), writeTimeout)
	defer cancel()
	client, err := k.clients[n]()
	if err == nil {
		_, _ = client.Revoke(ctx, r.lease) // the test has failed already
	}
	// Neither the revocation's revision nor that of a lock key is in the ledger.
	r.ledger.addFailure()
	r.ledger.addFailure()
}

// wrote enters the revision of a write. asExpected says whether its result is right.
func (r *round) wrote(header *pb.ResponseHeader, asExpected bool, result any) error {
	r.revision = header.Revision
	r.ledger.add(header.Revision)
	return expect(asExpected, result)
}

func expect(asExpected bool, result any) error {
	if !asExpected {
		return fmt.Errorf("wrong result: %v", result)
	}
	return nil
}

func (r *round) grant(ctx context.Context, c *clientv3.Client) error {
	granted, err := c.Grant(ctx, r.ttl)
	if err != nil {
		return err
	}
	r.lease = granted.ID
	return expect(granted.TTL == r.ttl, granted)
}

func (r *round) put(ctx context.Context, c *clientv3.Client) error {
	put, err := c.Put(ctx, r.name, "first", clientv3.WithPrevKV())
	if err != nil {
		return err
	}
	return r.wrote(put.Header, put.PrevKv == nil, put)
}

func (r *round) swap(ctx context.Context, c *clientv3.Client) error {
	unchanged := clientv3.Compare(clientv3.ModRevision(r.name), "=", r.revision)
	txn, err := c.Txn(ctx).If(unchanged).Then(clientv3.OpPut(r.name, "second")).Commit()
	if err != nil {
		return err
	}
	return r.wrote(txn.Header, txn.Succeeded, txn)
}

// keepAlive uses the bare stream, because the client's KeepAliveOnce hides all errors. Only one is
// due: a node that stops ends its streams, and a client then opens a new one at another endpoint.
func (r *round) keepAlive(ctx context.Context, c *clientv3.Client) error {
	for {
		err := r.keepAliveInNewStream(ctx, c)
		if len(c.Endpoints()) == 1 || !errors.Is(err, rpctypes.ErrGRPCStopped) {
			return err
		}
	}
}

func (r *round) keepAliveInNewStream(ctx context.Context, c *clientv3.Client) error {
	stream, err := pb.NewLeaseClient(c.ActiveConnection()).LeaseKeepAlive(ctx, grpc.WaitForReady(true))
	if err != nil {
		return err
	}
	_ = stream.Send(&pb.LeaseKeepAliveRequest{ID: int64(r.lease)}) // Recv has the error
	renewed, err := stream.Recv()
	if err != nil {
		return err
	}
	return expect(renewed.TTL == r.ttl, renewed)
}

func (r *round) delete(ctx context.Context, c *clientv3.Client) error {
	deleted, err := c.Delete(ctx, r.name, clientv3.WithPrevKV())
	if err != nil {
		return err
	}
	previous := deleted.PrevKvs
	asWritten := len(previous) == 1 && previous[0].Version == 2 && string(previous[0].Value) == "second"
	return r.wrote(deleted.Header, asWritten, deleted)
}

// lock takes the lock that all writers of the keyspace share. If it has had to wait, the response
// lacks the revision of its key. So putUnderLock enters that.
func (r *round) lock(ctx context.Context, c *clientv3.Client) error {
	request := &lockpb.LockRequest{Name: []byte("lock"), Lease: int64(r.lease)}
	locked, err := lockpb.NewLockClient(c.ActiveConnection()).Lock(ctx, request, grpc.WaitForReady(true))
	r.lockKey = locked.GetKey()
	return err
}

func (r *round) putUnderLock(ctx context.Context, c *clientv3.Client) error {
	both := c.Txn(ctx).Then(
		clientv3.OpGet("lock/", clientv3.WithFirstCreate()...),
		clientv3.OpPut(r.name, "third", clientv3.WithLease(r.lease)),
	)
	txn, err := both.Commit()
	if err != nil {
		return err
	}
	oldest := txn.Responses[0].GetResponseRange().Kvs
	holds := len(oldest) == 1 && string(oldest[0].Key) == string(r.lockKey) && oldest[0].Version == 1
	if holds {
		r.ledger.add(oldest[0].CreateRevision)
	}
	return r.wrote(txn.Header, holds, txn)
}

func (r *round) unlock(ctx context.Context, c *clientv3.Client) error {
	request := &lockpb.UnlockRequest{Key: r.lockKey}
	unlocked, err := lockpb.NewLockClient(c.ActiveConnection()).Unlock(ctx, request, grpc.WaitForReady(true))
	if err != nil {
		return err
	}
	return r.wrote(unlocked.Header, true, unlocked)
}

// putKeepingValue is a write before which the node reads, to weigh the value against the quota.
func (r *round) putKeepingValue(ctx context.Context, c *clientv3.Client) error {
	put, err := c.Put(ctx, r.name, "", clientv3.WithIgnoreValue(), clientv3.WithLease(r.lease), clientv3.WithPrevKV())
	if err != nil {
		return err
	}
	return r.wrote(put.Header, put.PrevKv.GetVersion() == 1, put)
}

func (r *round) campaign(ctx context.Context, c *clientv3.Client) error {
	request := &electionpb.CampaignRequest{Name: []byte("election-" + r.name), Lease: int64(r.lease)}
	won, err := electionpb.NewElectionClient(c.ActiveConnection()).Campaign(ctx, request, grpc.WaitForReady(true))
	if err != nil {
		return err
	}
	r.leader = won.Leader
	return r.wrote(won.Header, won.Leader.GetRev() == won.Header.Revision, won)
}

func (r *round) proclaim(ctx context.Context, c *clientv3.Client) error {
	request := &electionpb.ProclaimRequest{Leader: r.leader, Value: []byte("news")}
	said, err := electionpb.NewElectionClient(c.ActiveConnection()).Proclaim(ctx, request, grpc.WaitForReady(true))
	if err != nil {
		return err
	}
	return r.wrote(said.Header, true, said)
}

func (r *round) resign(ctx context.Context, c *clientv3.Client) error {
	request := &electionpb.ResignRequest{Leader: r.leader}
	resigned, err := electionpb.NewElectionClient(c.ActiveConnection()).Resign(ctx, request, grpc.WaitForReady(true))
	if err != nil {
		return err
	}
	return r.wrote(resigned.Header, true, resigned)
}

// revoke makes a revision, because the round's key has the lease.
func (r *round) revoke(ctx context.Context, c *clientv3.Client) error {
	revoked, err := c.Revoke(ctx, r.lease)
	if err != nil {
		return err
	}
	return r.wrote(revoked.Header, true, revoked)
}

func (r *round) addRole(ctx context.Context, c *clientv3.Client) error {
	_, err := c.RoleAdd(ctx, r.name)
	return err
}

func (r *round) deleteRole(ctx context.Context, c *clientv3.Client) error {
	_, err := c.RoleDelete(ctx, r.name)
	return err
}

func (r *round) compact(ctx context.Context, c *clientv3.Client) error {
	_, err := c.Compact(ctx, r.revision)
	return err
}
