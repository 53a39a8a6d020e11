package undo_test

import (
	"context"
	"iter"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"flotilla/internal/format/mvccwire"
)

func (k keyspace) Range(ctx context.Context, q *pb.RangeRequest) (*pb.RangeResponse, error) {
	return pb.NewKVClient(k.conn).Range(ctx, q)
}

// Pages reads each page at the newest revision, which is the least that an undo may expect.
func (k keyspace) Pages(ctx context.Context, keys mvccwire.KeyRange) iter.Seq2[[]*mvccpb.KeyValue, error] {
	return func(yield func([]*mvccpb.KeyValue, error) bool) {
		for rest := keys; ; {
			page, err := k.Range(ctx, &pb.RangeRequest{Key: rest.Key, RangeEnd: rest.End, Limit: 100})
			if !yield(page.GetKvs(), err) || !page.GetMore() {
				return
			}
			rest = rest.After(page.Kvs[len(page.Kvs)-1].Key)
		}
	}
}
