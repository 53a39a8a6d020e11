package load

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"google.golang.org/grpc"

	"flotilla/internal/testutil/history"
)

// roundPrefix is the prefix of all keys that the clients of a round use; see actor. There are only
// a few such keys, so that the clients' writes conflict.
const roundPrefix = "/r/"

var (
	roundKeys     = []string{"/r/pods/a", "/r/pods/b", "/r/pods/c", "/r/nodes/a", "/r/nodes/b", "/r/nodes/c"}
	roundPrefixes = []string{roundPrefix, roundPrefix, "/r/pods/", "/r/nodes/", "/r/pods/a"}
)

// deletedKey is written in the same transaction as a delete, with a unique value. A delete has no
// value of its own, so this shows in the round's log which request has made it.
const deletedKey = "/r/deleted"

// actor is one client of a round. It sends its requests to one node, one request at a time.
//
// The actors of a round read and write a few keys of a new keyspace, while a watch records every
// event in the round's log (round.seen.Log). At the end the round is checked, from these records:
//
//   - history has each of the actor's requests and answers, with their times. etcd's model checks
//     that they are linearizable.
//   - round.seen.Refused has the values of writes that were refused. Every value is unique, so none
//     of those may appear in the log.
//   - round.revisions checks that no answer has a lower revision than one that was known before the
//     request began. BeginRequest returns a function, onResponse, for the answer. That takes the
//     answer's revision, and the least amount by which it must have risen.
type actor struct {
	round   *round
	node    Node
	random  *rand.Rand
	history *model.AppendableHistory
	// known holds the revision of each key as last seen, like the cache of a controller in
	// Kubernetes.
	known map[string]int64
	// compacted is the revision up to which the actor has last tried to compact.
	compacted int64
}

// newActor returns an actor that uses the node n. role and number only seed
// its random choices.
func (r *round) newActor(role string, number int, n Node) *actor {
	return &actor{
		round: r, node: n, random: r.load.random(r.name, role, number),
		history: model.NewAppendableHistory(r.clientIDs), known: map[string]int64{},
	}
}

// repeat calls act with random pauses until ctx ends. It then adds the actor's history to the
// round's records.
func (a *actor) repeat(ctx context.Context, pause time.Duration, act func(*actor)) {
	defer a.submitHistory()
	for a.round.load.pace(ctx, jitter(a.random, pause)) {
		// Choose another node if the actor's node is no longer one of the round's. It may have left
		// the cluster, or the keyspace may have moved to the standby cluster.
		if nodes := a.round.nodes(); !slices.Contains(nodes, a.node) {
			a.node = pick(a.random, nodes)
		}
		act(a)
	}
}

func (a *actor) submitHistory() {
	a.round.mu.Lock()
	defer a.round.mu.Unlock()
	a.round.seen.Clients = append(a.round.seen.Clients, a.history.Operations())
}

func (a *actor) now() time.Duration { return time.Since(a.round.began) }

// read makes one random read. It reads a key, a prefix, the first two keys of a prefix, a prefix at
// a past revision, or two keys in a transaction.
func (a *actor) read() {
	prefix := pick(a.random, roundPrefixes)
	switch a.random.IntN(6) {
	case 0, 1:
		_, _ = a.rangeOf(pick(a.random, roundKeys), "", currentRevision, noLimit)
	case 2:
		_, _ = a.list(prefix, currentRevision, noLimit)
	case 3:
		_, _ = a.list(prefix, currentRevision, 2)
	case 4:
		// Read at one of the last 50 revisions that the round's log has.
		_, _ = a.list(prefix, max(1, a.round.loggedRevision.Load()-a.random.Int64N(50)), noLimit)
	case 5:
		a.txn(
			nil,
			[]clientv3.Op{clientv3.OpGet(pick(a.random, roundKeys)), clientv3.OpGet(pick(a.random, roundKeys))},
			nil,
		)
	}
}

// write makes one random write. That is a put, an update or delete by compare-and-swap as
// Kubernetes makes them, or a transaction over two keys.
func (a *actor) write() {
	// Choose two different keys.
	i := a.random.IntN(len(roundKeys))
	distance := 1 + a.random.IntN(len(roundKeys)-1)
	key := roundKeys[i]
	other := roundKeys[(i+distance)%len(roundKeys)]
	unchanged := []clientv3.Cmp{clientv3.Compare(clientv3.ModRevision(key), "=", a.known[key])}
	get := []clientv3.Op{clientv3.OpGet(key)}
	put := func(key string) clientv3.Op { return clientv3.OpPut(key, a.round.load.uniqueValue()) }
	switch a.random.IntN(8) {
	case 0:
		a.put(key)
	case 1, 2, 3:
		a.txn(unchanged, []clientv3.Op{put(key)}, get)
	case 4:
		a.txn(unchanged, []clientv3.Op{clientv3.OpDelete(key), put(deletedKey)}, get)
	case 5:
		a.txn(nil, []clientv3.Op{clientv3.OpDelete(key), put(other)}, nil)
	case 6:
		a.txn(nil, []clientv3.Op{put(key), put(other), clientv3.OpGet(roundPrefix, clientv3.WithPrefix())}, nil)
	case 7:
		a.txn(unchanged, []clientv3.Op{put(key), put(other)}, []clientv3.Op{clientv3.OpGet(key), put(other)})
	}
}

// These are special values for the revision and the limit of a read.
const (
	currentRevision = 0
	noLimit         = 0
)

// list is like rangeOf, for all keys with a prefix.
func (a *actor) list(prefix string, revision, limit int64) (*pb.RangeResponse, error) {
	return a.rangeOf(prefix, clientv3.GetPrefixRangeEnd(prefix), revision, limit)
}

// rangeOf reads a range and records the answer. A failed read is not recorded.
func (a *actor) rangeOf(key, end string, revision, limit int64) (*pb.RangeResponse, error) {
	var got *clientv3.GetResponse
	begin := a.now()
	onResponse := a.round.revisions.BeginRequest(a.node.ID)
	err := a.round.read(Rounds, a.node, func(ctx context.Context, conn *grpc.ClientConn) (err error) {
		got, err = kvOf(conn).Get(
			ctx,
			key,
			clientv3.WithRange(end),
			clientv3.WithRev(revision),
			clientv3.WithLimit(limit),
		)
		return err
	})
	if err != nil {
		return nil, err
	}
	a.history.AppendRange(key, end, revision, limit, false, begin, a.now(), got, nil)
	onResponse(got.Header.Revision, 0)
	return (*pb.RangeResponse)(got), nil
}

// put puts a new value. It adds the request to the history unless it was refused, because after any
// other failure the put may have taken effect.
func (a *actor) put(key string) {
	var got *clientv3.PutResponse
	value := a.round.load.uniqueValue()
	begin := a.now()
	onResponse := a.round.revisions.BeginRequest(a.node.ID)
	outcome, err := a.send([]string{value}, func(ctx context.Context, conn *grpc.ClientConn) (err error) {
		got, err = kvOf(conn).Put(ctx, key, value)
		return err
	})
	if outcome != history.Refused {
		a.history.AppendPut(key, value, begin, a.now(), got, err)
	}
	if outcome == history.OK {
		a.known[key] = got.Header.Revision
		// A put must raise the revision by at least 1.
		onResponse(got.Header.Revision, 1)
	}
}

// txn sends a transaction, and records it as put does.
func (a *actor) txn(conditions []clientv3.Cmp, then, otherwise []clientv3.Op) {
	var values []string
	for _, branch := range [][]clientv3.Op{then, otherwise} {
		for _, op := range branch {
			if op.IsPut() {
				values = append(values, string(op.ValueBytes()))
			}
		}
	}

	var got *clientv3.TxnResponse
	begin := a.now()
	onResponse := a.round.revisions.BeginRequest(a.node.ID)
	outcome, err := a.send(values, func(ctx context.Context, conn *grpc.ClientConn) (err error) {
		got, err = kvOf(conn).Txn(ctx).If(conditions...).Then(then...).Else(otherwise...).Commit()
		return err
	})
	if outcome != history.Refused {
		a.history.AppendTxn(conditions, then, otherwise, begin, a.now(), got, err)
	}
	if outcome == history.OK {
		onResponse(got.Header.Revision, 0)
		a.learn()
	}
}

// learn brings known up to date from the round's log, as a controller does from its watch. The log
// lags behind the keyspace, so some of the actor's conditional writes fail.
func (a *actor) learn() {
	a.round.mu.Lock()
	defer a.round.mu.Unlock()
	log := a.round.seen.Log
	// Read only the last events, about four for each key. That may miss a key, but known is allowed
	// to be stale.
	for _, e := range log[max(0, len(log)-4*len(roundKeys)):] {
		a.known[string(e.Kv.Key)] = e.Kv.ModRevision
		if e.Type == mvccpb.Event_DELETE {
			delete(a.known, string(e.Kv.Key))
		}
	}
}

// send makes a request by calling the function send. values are the values that the request may
// put. If it is refused, they are recorded as refused.
//
// One write in four asks the node to refuse it if the node knows no leader. Such a write gets a
// timeout that is long enough for the refusal to arrive.
func (a *actor) send(values []string, send sender) (history.Outcome, error) {
	needsLeader := len(values) > 0 && a.random.IntN(4) == 0
	timeout := steadyTimeout
	if needsLeader {
		timeout = refusalTimeout
	}

	sample := Sample{Workload: Rounds, Write: len(values) > 0}
	outcome, err := a.round.request(sample, a.node, timeout, func(ctx context.Context, conn *grpc.ClientConn) error {
		if needsLeader {
			ctx = clientv3.WithRequireLeader(ctx)
		}
		return send(ctx, conn)
	})
	if outcome == history.Refused {
		a.round.mu.Lock()
		defer a.round.mu.Unlock()
		a.round.seen.Refused = append(a.round.seen.Refused, values...)
	}
	return outcome, err
}

// compact compacts, at a random node, up to a revision that the round's log already has. A
// compaction without an answer may or may not have been applied. Each try names a higher revision
// than the one before, so its answer is the same in both cases.
func (a *actor) compact() {
	revision := a.round.loggedRevision.Load() - a.random.Int64N(40)
	if revision <= a.compacted {
		return
	}
	a.compacted, a.node = revision, pick(a.random, a.round.nodes())
	var got *clientv3.CompactResponse
	begin := a.now()
	err := a.round.write(Rounds, a.node, func(ctx context.Context, conn *grpc.ClientConn) (err error) {
		got, err = kvOf(conn).Compact(ctx, revision)
		return err
	})
	// Leave compactions out of the history if the keyspace moves between sites. A standby learns of
	// a compaction late, and meanwhile answers reads that etcd's model forbids.
	if !a.round.movesBetweenSites {
		a.history.AppendCompact(revision, begin, a.now(), got, err)
	}
}
