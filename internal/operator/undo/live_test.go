package undo_test

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

func (k keyspace) Range(ctx context.Context, q *pb.RangeRequest) (*pb.RangeResponse, error) {
	return pb.NewKVClient(k.conn).Range(ctx, q)
}
