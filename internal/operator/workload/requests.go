package workload

import (
	"cmp"
	"context"
	"errors"
	"math"
	"math/rand/v2"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
)

// This file sends the requests of a tenant, and checks the answers.
//
// A tenant is the simulated user of one keyspace, and t.mix describes its load. Its keys are
// numbered, and t.key(n) is the key with number n. The keys below t.mix.Keys are the stored keys,
// which exist from the start and are never deleted. A Create adds a key with a higher number, and a
// Delete removes only such keys. The keys are divided among t.mix.Resources prefixes, like the
// objects of Kubernetes. A List or a Count reads one prefix, whose range t.keyRange returns.
//
// The tenant remembers the last acknowledged write of each key: t.acknowledge records it, and
// t.lastAcknowledged returns it. Each answer is checked against that record. t.wrongAnswer returns
// the error for an answer that contradicts it.

// anySize is the call option that removes gRPC's limit on the size of an answer.
var anySize = []grpc.CallOption{grpc.MaxCallRecvMsgSize(math.MaxInt32)}

// call calls a method of a generated gRPC client, such as pb.KVClient.Put. The tenant's connections
// are used in turn. stub makes the client from a connection.
func call[C, Q, R any](
	ctx context.Context,
	t *tenant,
	stub func(Conn) C,
	method func(C, context.Context, Q, ...grpc.CallOption) (R, error),
	request Q,
) (R, error) {
	ctx, cancel := context.WithTimeout(ctx, t.load.cfg.Timeout)
	defer cancel()
	conn := t.Conns[t.calls.Add(1)%int64(len(t.Conns))]
	return method(stub(conn), ctx, request, anySize...)
}

// send makes one request, and returns the kind that was sent. That can differ from r.Kind: a Delete
// becomes a Create if there is no key to delete, and a KeepAlive becomes a Grant until all of the
// tenant's leases exist.
func (t *tenant) send(ctx context.Context, r *Request) (_ Kind, err error) {
	size := cmp.Or(r.Bytes, t.mix.ValueBytes)
	switch r.Kind {
	case Put:
		err = t.write(ctx, Put, rand.IntN(t.mix.Keys), size)
	case Get:
		err = t.get(ctx, r)
	case Update:
		// Step through the keys with a large prime stride. That scatters the updates, and comes
		// back to a key only after all others, so two updates seldom conflict.
		const stride = 2654435761
		keys := int64(t.mix.Keys)
		n := t.updates.Add(1) % keys * stride % keys
		err = t.write(ctx, Update, int(n), size)
	case Delete:
		if n, ok := t.takeDeletable(); ok {
			return Delete, t.write(ctx, Delete, n, 0)
		}
		fallthrough
	case Create:
		// The first created key gets the number after the last stored key.
		return Create, t.write(ctx, Create, t.mix.Keys+int(t.creates.Add(1))-1, size)
	case List:
		from, to := t.keyRange(rand.IntN(t.mix.Resources))
		first := &pb.RangeRequest{
			Key:      from,
			RangeEnd: to,
			Limit:    int64(cmp.Or(r.Page, DefaultPage)),
			KeysOnly: r.KeysOnly,
		}
		err = t.list(ctx, first)
	case Count:
		from, to := t.keyRange(rand.IntN(t.mix.Resources))
		_, err = t.read(ctx, &pb.RangeRequest{Key: from, RangeEnd: to, CountOnly: true})
	case Grant:
		_, err = t.grant(ctx, r)
	case KeepAlive:
		return t.keepAlive(ctx, r)
	case Custom:
		ctx, cancel := context.WithTimeout(ctx, t.load.cfg.Timeout)
		defer cancel()
		err = r.Do(ctx, t.index)
	case Progress:
		err = t.streams[rand.IntN(len(t.streams))].requestProgress()
	case Status:
		_, err = call(ctx, t, pb.NewMaintenanceClient, pb.MaintenanceClient.Status, &pb.StatusRequest{})
	case Compact:
		err = t.compact(ctx)
	}
	return r.Kind, err
}

// write changes key n, and records the write once it is acknowledged. It first counts the bytes
// against the limit on the growth of the tenant's database. A write that fails may have taken
// effect all the same, so the key is then marked as uncertain.
func (t *tenant) write(ctx context.Context, kind Kind, n, size int) error {
	if err := t.chargeGrowth(1, size); err != nil {
		return err
	}
	key := t.key(n)
	value := t.value(size)
	before := t.lastAcknowledged(n).revision
	revision, err := t.sendWrite(ctx, kind, key, value, before)
	if err == nil && revision <= before {
		err = t.wrongAnswer("%s was written at revision %d after revision %d", key, revision, before)
	}
	if err != nil {
		t.markUncertain(n)
		return err
	}
	t.acknowledge(kind, n, versionOf(key, value, revision))
	return nil
}

// sendWrite sends one write and returns the key's new revision. Except for a Put, the write is
// conditional on the key's revision being equal to expected, where 0 means that the key does not
// exist. An Update that finds a later revision has raced with another client, and tries again. Any
// other mismatch is a wrong answer.
func (t *tenant) sendWrite(ctx context.Context, kind Kind, key, value []byte, expected int64) (int64, error) {
	if kind == Put {
		r, err := call(ctx, t, pb.NewKVClient, pb.KVClient.Put, &pb.PutRequest{Key: key, Value: value})
		return r.GetHeader().GetRevision(), err
	}
	for {
		r, err := call(ctx, t, pb.NewKVClient, pb.KVClient.Txn, conditionalTxn(kind, key, value, expected))
		if err != nil || r.Succeeded {
			return r.GetHeader().GetRevision(), err
		}
		var found []*mvccpb.KeyValue
		if len(r.Responses) == 1 {
			found = r.Responses[0].GetResponseRange().GetKvs()
		}
		if kind != Update || len(found) != 1 || found[0].ModRevision <= expected {
			return 0, t.wrongAnswer("the %s of %s did not find it at revision %d", kind, key, expected)
		}
		expected = found[0].ModRevision
	}
}

// conditionalTxn returns the transaction with which Kubernetes updates, creates or deletes an
// object. It writes only if the key was last modified at the revision expected. Otherwise it reads
// the key, except for a Create.
func conditionalTxn(kind Kind, key, value []byte, expected int64) *pb.TxnRequest {
	txn := &pb.TxnRequest{
		Compare: []*pb.Compare{{
			Key:         key,
			Target:      pb.Compare_MOD,
			TargetUnion: &pb.Compare_ModRevision{ModRevision: expected},
		}},
		Success: []*pb.RequestOp{putOp(key, value)},
	}
	if kind == Delete {
		txn.Success[0].Request = &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: key}}
	}
	if kind != Create {
		txn.Failure = []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: key}}}}
	}
	return txn
}

func putOp(key, value []byte) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key, Value: value}}}
}

func (t *tenant) read(ctx context.Context, request *pb.RangeRequest) (*pb.RangeResponse, error) {
	return call(ctx, t, pb.NewKVClient, pb.KVClient.Range, request)
}

// get reads a random stored key, or q.Span adjacent ones. Unless the read is serializable, the
// first key must be at least as new as the last write that was acknowledged before the read began.
func (t *tenant) get(ctx context.Context, q *Request) error {
	span := max(q.Span, 1)
	n := rand.IntN(t.mix.Keys - span + 1)
	before := t.lastAcknowledged(n)
	request := &pb.RangeRequest{Key: t.key(n), Serializable: q.Serializable}
	if span > 1 {
		request.RangeEnd = t.key(n + span)
	}

	switch r, err := t.read(ctx, request); {
	case err != nil:
		return err
	case len(r.Kvs) != span && span > 1:
		return t.wrongAnswer("a range from %s has %d keys in place of %d", request.Key, len(r.Kvs), span)
	case len(r.Kvs) != span:
		return t.wrongAnswer("%s is missing", request.Key)
	case q.Serializable:
		return nil
	default:
		// The key must hold the write that was acknowledged before the read, or a later one.
		return t.checkNotBefore(r.Kvs[0], before)
	}
}

// list reads all pages of a range, at the revision of the first page. It checks that the pages
// together have as many keys as the first page's Count has announced.
func (t *tenant) list(ctx context.Context, request *pb.RangeRequest) error {
	var counted, listed int64
	err := pages(ctx, t.read, request, func(page *pb.RangeResponse) error {
		if request.Revision == 0 {
			request.Revision = page.GetHeader().GetRevision()
			counted = page.Count
		}
		listed += int64(len(page.Kvs))
		return nil
	})
	if err == nil && listed != counted {
		return t.wrongAnswer("a list at revision %d has %d keys and a count of %d", request.Revision, listed, counted)
	}
	return err
}

// pages reads the range of request page by page, and calls visit for each page. It advances
// request.Key.
func pages(
	ctx context.Context, read func(context.Context, *pb.RangeRequest) (*pb.RangeResponse, error),
	request *pb.RangeRequest, visit func(*pb.RangeResponse) error,
) error {
	for {
		page, err := read(ctx, request)
		if err == nil {
			err = visit(page)
		}
		if err != nil || !page.More || len(page.Kvs) == 0 {
			return err
		}
		// The next page begins just after the last key, which is that key plus a zero byte.
		request.Key = append(slices.Clip(page.Kvs[len(page.Kvs)-1].Key), 0)
	}
}

// compact discards the history up to the revision that the tenant had at the previous call.
func (t *tenant) compact(ctx context.Context) error {
	t.mu.Lock()
	revision := t.compactAt
	t.compactAt = t.revision
	t.mu.Unlock()
	_, err := call(ctx, t, pb.NewKVClient, pb.KVClient.Compact, &pb.CompactionRequest{Revision: revision})
	if errors.Is(rpctypes.Error(err), rpctypes.ErrCompacted) {
		// Nothing was written since the previous call, or the server has compacted automatically.
		return nil
	}
	return err
}
