package undo

import (
	"context"
	"iter"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"flotilla/internal/format/mvccwire"
)

// pageKeys is how many live keys are read at once. A page of the largest values stays within the
// memory that a small node gives one keyspace.
const pageKeys = 100

// Keyspace is the running keyspace. Range must be linearizable, and Txn must never be applied
// twice.
type Keyspace interface {
	Range(context.Context, *pb.RangeRequest) (*pb.RangeResponse, error)
	Txn(context.Context, *pb.TxnRequest) (*pb.TxnResponse, error)
}

// livePairs yields the live keys of a range. Each page is read at the newest revision, so that a
// compaction cannot end a long read. That is safe, because each key is guarded by itself.
func livePairs(ctx context.Context, live Keyspace, keys mvccwire.KeyRange) iter.Seq2[mvccwire.KeyValue, error] {
	return func(yield func(mvccwire.KeyValue, error) bool) {
		for rest := keys; ; {
			page, err := live.Range(ctx, &pb.RangeRequest{Key: rest.Key, RangeEnd: rest.End, Limit: pageKeys})
			if err != nil {
				yield(mvccwire.KeyValue{}, err)
				return
			}
			for _, kv := range page.Kvs {
				if !yield(pairOf(kv), nil) {
					return
				}
			}
			if !page.More {
				return
			}
			rest = rest.After(page.Kvs[len(page.Kvs)-1].Key)
		}
	}
}

func pairOf(kv *mvccpb.KeyValue) mvccwire.KeyValue {
	return mvccwire.KeyValue{
		Key: kv.Key, Value: kv.Value, Lease: kv.Lease,
		CreateRevision: kv.CreateRevision, ModRevision: kv.ModRevision, Version: kv.Version,
	}
}
