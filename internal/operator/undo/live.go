package undo

import (
	"context"
	"iter"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"flotilla/internal/format/mvccwire"
)

// Keyspace is the running keyspace. Its reads must be linearizable, and Txn must never be applied
// twice.
type Keyspace interface {
	Range(context.Context, *pb.RangeRequest) (*pb.RangeResponse, error)
	Txn(context.Context, *pb.TxnRequest) (*pb.TxnResponse, error)
	// Pages yields the pairs of a range in order, in pages of a bounded size. A later page may be
	// of a later revision. That is safe, because each key is guarded by itself.
	Pages(context.Context, mvccwire.KeyRange) iter.Seq2[[]*mvccpb.KeyValue, error]
}

// livePairs yields the live keys of a range.
func livePairs(ctx context.Context, live Keyspace, keys mvccwire.KeyRange) iter.Seq2[mvccwire.KeyValue, error] {
	return func(yield func(mvccwire.KeyValue, error) bool) {
		for page, err := range live.Pages(ctx, keys) {
			if err != nil {
				yield(mvccwire.KeyValue{}, err)
				return
			}
			for _, kv := range page {
				if !yield(pairOf(kv), nil) {
					return
				}
			}
		}
	}
}

func pairOf(kv *mvccpb.KeyValue) mvccwire.KeyValue {
	return mvccwire.KeyValue{
		Key: kv.Key, Value: kv.Value, Lease: kv.Lease,
		CreateRevision: kv.CreateRevision, ModRevision: kv.ModRevision, Version: kv.Version,
	}
}
