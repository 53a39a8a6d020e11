package main

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"flotilla/integration/chaos/cluster"
	"flotilla/integration/chaos/judge"
	"flotilla/integration/chaos/schedule"
)

const (
	bulkName = "bulk"
	// bulkValueBytes is the size of each value. It is large enough that each value gets a leaf of
	// its own in the keyspace's B-tree. It is also so large that a transaction of txnOps values
	// exceeds the memory that a node allows for one batch of changes.
	bulkValueBytes = 40 << 10
	txnOps         = 128
	// minSizeMiB is the smallest allowed --size, the size of the large keyspace. It has room for
	// txnOps values.
	minSizeMiB = 6
	// bulkPuts is the number of values in one write, about 1 MiB. bulkPage is the number of values
	// in one read, which stays below gRPC's limit of 4 MiB.
	bulkPuts, bulkPage = 25, 64
	// bulkTimeout is the timeout of one request.
	bulkTimeout = 20 * time.Second
)

// bulk is the run's record of the large keyspace, which makes the nodes take their code paths for
// large data. A key always gets the same value, so only its revision shows whether a write
// was lost.
//
// The keyspace is idle between the faults that use it, and a step of the schedule has at most one
// such fault. So only one writer is active at a time, and written says exactly what a read
// must return.
type bulk struct {
	// written has for each key the revision of its last acknowledged write.
	written []int64
	// next is the index of the next key to overwrite. turn selects the member to ask next.
	next, turn int
	// manyKeysRounds counts the calls of writeManyKeys that have ended.
	manyKeysRounds int64
}

// exists reports whether the run has the large keyspace.
func (b *bulk) exists() bool { return len(b.written) > 0 }

func bulkKey(i int) []byte { return fmt.Appendf(nil, "value/%06d", i) }

// bulkValue returns the value of key i. It is incompressible, so the backup's full copy of the
// keyspace (a base) is as large as the keyspace.
func bulkValue(i int) []byte {
	var seed [32]byte
	copy(seed[:], bulkKey(i))
	value := make([]byte, bulkValueBytes)
	_, _ = rand.NewChaCha8(seed).Read(value) // never fails
	return value
}

func putOp(put *pb.PutRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}}
}

// startBulk creates and fills the large keyspace, if the run has a fault that needs it.
func (r *run) startBulk(ctx context.Context) error {
	needs := []schedule.Kind{
		schedule.LargeWrite, schedule.SlowSyncs, schedule.Rot, schedule.DamageAll, schedule.BucketLoses,
	}
	if !slices.ContainsFunc(needs, r.has) {
		return nil
	}
	if err := r.retryCommand(ctx, "keyspace", "create", bulkName); err != nil {
		return err
	}
	// There are as many keys as it takes to fill --size.
	r.bulk.written = make([]int64, r.sizeMiB<<20/bulkValueBytes)
	return r.overwrite(ctx, len(r.bulk.written))
}

// callBulk repeats call on the large keyspace until it succeeds. After an error it tries the next
// node. what describes the call, for the report.
func (r *run) callBulk(ctx context.Context, what string, call func(context.Context, *grpc.ClientConn) error) error {
	return r.eventually(ctx, judgeHealing, "the large keyspace serves "+what, func(ctx context.Context) error {
		// Start the nodes that a fault has stopped and that may run again. The call may need them.
		if err := r.restartDue(); err != nil {
			return err
		}
		members := r.cluster.Members()
		err := callNode(ctx, members[r.bulk.turn%len(members)], bulkName, bulkTimeout, call)
		if err != nil {
			r.bulk.turn++
		}
		return err
	})
}

func (r *run) bulkTxn(ctx context.Context, what string, txn *pb.TxnRequest) (response *pb.TxnResponse, _ error) {
	err := r.callBulk(ctx, what, func(ctx context.Context, conn *grpc.ClientConn) (err error) {
		response, err = pb.NewKVClient(conn).Txn(ctx, txn)
		return err
	})
	return response, err
}

// putBulk writes the keys with indexes in [first, end) in one transaction, and returns its
// revision. put returns the request for key i.
func (r *run) putBulk(ctx context.Context, first, end int, put func(i int) *pb.PutRequest) (int64, error) {
	// callBulk repeats the transaction after an error. The comparison with the first key's last
	// known revision lets only one try take effect. Otherwise the tries that time out on a slow
	// node would pile up there.
	txn := pb.TxnRequest{
		Compare: []*pb.Compare{{
			Key:         bulkKey(first),
			Target:      pb.Compare_MOD,
			TargetUnion: &pb.Compare_ModRevision{ModRevision: r.bulk.written[first]},
		}},
		Failure: []*pb.RequestOp{rangeOp(&pb.RangeRequest{Key: bulkKey(first), KeysOnly: true})},
	}
	for i := first; i < end; i++ {
		txn.Success = append(txn.Success, putOp(put(i)))
	}

	response, err := r.bulkTxn(ctx, fmt.Sprint(end-first, " puts"), &txn)
	if err != nil {
		return 0, err
	}

	revision := response.Header.Revision
	if !response.Succeeded {
		// The first key has another revision: either an earlier try took effect, or a write
		// is lost.
		found := response.Responses[0].GetResponseRange().Kvs
		if len(found) == 0 || found[0].ModRevision <= r.bulk.written[first] {
			r.board.Reject(judgeBulk, "the write of %s at revision %d is lost: there is %v",
				bulkKey(first), r.bulk.written[first], found)
			return 0, errRejected
		}
		revision = found[0].ModRevision
	}

	for i := first; i < end; i++ {
		r.bulk.written[i] = revision
	}
	// Note the size of this revision, because the report names the largest.
	r.sizes.observe(revisionSize, int64(end-first)*bulkValueBytes)
	return revision, nil
}

// overwrite writes the given number of values again, and then compacts the keyspace's history. It
// continues at the key where the last call stopped, and wraps around after the last key.
func (r *run) overwrite(ctx context.Context, values int) error {
	for b := &r.bulk; values > 0; {
		// One write has at most bulkPuts values, and stops at the last key.
		end := min(b.next+min(values, bulkPuts), len(b.written))
		_, err := r.putBulk(ctx, b.next, end, func(i int) *pb.PutRequest {
			return &pb.PutRequest{Key: bulkKey(i), Value: bulkValue(i)}
		})
		if err != nil {
			return err
		}
		values -= end - b.next
		b.next = end % len(b.written)
	}
	return r.callBulk(ctx, "a compaction", func(ctx context.Context, conn *grpc.ClientConn) error {
		_, err := pb.NewKVClient(conn).Compact(ctx, &pb.CompactionRequest{Revision: slices.Max(r.bulk.written)})
		if rpctypes.Error(err) == rpctypes.ErrCompacted { // An earlier try has compacted.
			return nil
		}
		return err
	})
}

// bulkReplicas returns the members that had a replica of the large keyspace when the cluster
// last healed.
func (r *run) bulkReplicas() []*cluster.Node {
	return slices.DeleteFunc(r.cluster.Members(), func(n *cluster.Node) bool {
		return !r.observer.votes(n.ID, bulkName)
	})
}

// checkBulkEverywhere calls checkBulk at each node that has a replica of the large keyspace.
func (r *run) checkBulkEverywhere(ctx context.Context, by judge.Name) error {
	for _, n := range r.bulkReplicas() {
		if err := r.checkBulk(ctx, by, bulkName, n); err != nil {
			return err
		}
	}
	return nil
}

// checkBulk reads all values at node n, and compares them with what was written. name is the large
// keyspace, or a copy of it. A read that fails is retried. A wrong answer fails the judge
// immediately.
func (r *run) checkBulk(ctx context.Context, by judge.Name, name string, n *cluster.Node) error {
	for first := 0; first < len(r.bulk.written); first += bulkPage {
		var response *pb.RangeResponse
		end := min(first+bulkPage, len(r.bulk.written))
		err := r.eventually(ctx, by, fmt.Sprintf("node %d lists %s", n.ID, name), func(ctx context.Context) error {
			return callNode(ctx, n, name, bulkTimeout, func(ctx context.Context, conn *grpc.ClientConn) (err error) {
				response, err = pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{
					Key:      bulkKey(first),
					RangeEnd: bulkKey(end),
				})
				return err
			})
		})
		if err != nil {
			return err
		}

		if err := r.bulk.compare(first, end, response.Kvs); err != nil {
			r.board.Reject(by, "%s at node %d: %v", name, n.ID, err)
			return errRejected
		}
	}
	return nil
}

// compare returns nil if got has exactly the keys with indexes in [first, end), as they were last
// written.
func (b *bulk) compare(first, end int, got []*mvccpb.KeyValue) error {
	if len(got) != end-first {
		return fmt.Errorf("there are %d keys from %s on, not %d", len(got), bulkKey(first), end-first)
	}
	for at, kv := range got {
		switch i := first + at; {
		case !bytes.Equal(kv.Key, bulkKey(i)) || !bytes.Equal(kv.Value, bulkValue(i)):
			return fmt.Errorf("the pair at %q is not the one that was put at %s", kv.Key, bulkKey(i))
		case kv.ModRevision != b.written[i]:
			return fmt.Errorf("%s has revision %d, but was last written at %d", kv.Key, kv.ModRevision, b.written[i])
		}
	}
	return nil
}
