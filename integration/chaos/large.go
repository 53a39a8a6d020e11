package main

import (
	"context"
	"fmt"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"

	"flotilla/integration/chaos/schedule"
)

// writeLarge makes a write that takes the nodes' code paths for large data. A chaos run proceeds in
// steps, each with several faults at once. This write counts as one of them, and is made while the
// others are in force.
//
// It goes to a large keyspace that is otherwise idle. r.bulk is the run's record of that keyspace:
// bulk.written has the revision of each key's last acknowledged write. There are three variants:
// one transaction that rewrites many values, a great many keys that are put and then deleted, and
// overwriting all values. After the step, once the cluster has healed, all values are checked at
// each replica. A wrong answer is recorded with r.board.Reject, which fails the run.
func (r *run) writeLarge(ctx context.Context, fault *activeFault) (err error) {
	fault.afterStep = func(ctx context.Context) error {
		if err := r.awaitHealing(ctx); err != nil {
			return err
		}
		return r.checkBulkEverywhere(ctx, judgeBulk)
	}
	// Send the requests to the next member.
	r.bulk.turn++
	// values is how many values are overwritten at the end, before the history is compacted. It is
	// at least one. A compaction keeps the deletions that were made at its own revision, so it
	// could not remove those of writeManyKeys unless another write follows them.
	values := 1
	switch fault.Variant {
	case schedule.LargeBatch:
		err = r.writeBatch(ctx, fault.rand.IntN(len(r.bulk.written)-txnOps))
	case schedule.ManyKeys:
		err = r.writeManyKeys(ctx)
	case schedule.Overwrite:
		values = len(r.bulk.written)
	}
	if err != nil {
		return err
	}
	return r.overwrite(ctx, values)
}

// writeBatch rewrites txnOps keys in one revision, starting at index first. With IgnoreValue each
// put stores the key's value again, so a small request makes a large revision. A watch must then
// deliver that revision whole.
func (r *run) writeBatch(ctx context.Context, first int) error {
	end := first + txnOps
	revision, err := r.putBulk(ctx, first, end, func(i int) *pb.PutRequest {
		return &pb.PutRequest{Key: bulkKey(i), IgnoreValue: true}
	})
	if err != nil {
		return err
	}

	var got []*mvccpb.KeyValue
	err = r.callBulk(ctx, "a watch", func(ctx context.Context, conn *grpc.ClientConn) (err error) {
		got, err = watchRevision(ctx, conn, &pb.WatchCreateRequest{
			Key:           bulkKey(first),
			RangeEnd:      bulkKey(end),
			StartRevision: revision,
			Fragment:      true,
		})
		return err
	})
	if err != nil {
		return err
	}

	if err := r.bulk.compare(first, end, got); err != nil {
		r.board.Reject(judgeBulk, "a watch of revision %d: %v", revision, err)
		return errRejected
	}
	return nil
}

// watchRevision returns the pairs of the first response to a watch, from all its fragments.
func watchRevision(
	ctx context.Context,
	conn *grpc.ClientConn,
	watch *pb.WatchCreateRequest,
) (got []*mvccpb.KeyValue, _ error) {
	stream, err := pb.NewWatchClient(conn).Watch(ctx)
	if err != nil {
		return nil, err
	}

	err = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: watch}})
	if err != nil {
		return nil, err
	}

	for {
		response, err := stream.Recv()
		if err != nil {
			return nil, err
		} else if response.Canceled {
			return nil, fmt.Errorf("the watch is canceled: %s", response.CancelReason)
		}
		for _, e := range response.Events {
			got = append(got, e.Kv)
		}
		if len(got) > 0 && !response.Fragment {
			return got, nil
		}
	}
}

// longKeyBytes is the length of the keys of writeManyKeys. A node's cache holds keys but not large
// values, so long keys fill it cheaply.
const longKeyBytes = 1 << 10

// writeManyKeys puts keys that add up to half the keyspace's size, reads each of them, reads them
// sorted, and deletes them all in one command.
func (r *run) writeManyKeys(ctx context.Context) error {
	keys := r.sizeMiB << 20 / 2 / longKeyBytes
	// The range from first to end has all keys with the prefix "crowd/". counter lies outside it.
	first := []byte("crowd/")
	end := []byte("crowd0")
	counter := []byte("crowds")
	// Each call of writeManyKeys is a round. Its final deletion also puts the key counter, so that
	// key's version is the number of finished rounds. Every write of the round is conditional on
	// that version. So a delayed try that arrives after the deletion has no effect.
	sameRound := []*pb.Compare{{
		Key:         counter,
		Target:      pb.Compare_VERSION,
		TargetUnion: &pb.Compare_Version{Version: r.bulk.manyKeysRounds},
	}}
	var puts, gets []*pb.RequestOp
	for i := range keys {
		// A key is the prefix and a number of seven digits, padded with spaces to longKeyBytes.
		key := fmt.Appendf(nil, "%s%-*d", first, longKeyBytes-len(first), 1_000_000+i)
		puts = append(puts, putOp(&pb.PutRequest{Key: key}))
		gets = append(gets, rangeOp(&pb.RangeRequest{Key: key}))
	}

	for ops := range slices.Chunk(puts, txnOps) {
		if _, err := r.bulkTxn(ctx, "many keys", &pb.TxnRequest{Compare: sameRound, Success: ops}); err != nil {
			return err
		}
	}

	for ops := range slices.Chunk(gets, txnOps) {
		if err := r.countKeys(ctx, len(ops), ops...); err != nil {
			return err
		}
	}

	// This read returns only ten keys, but has to sort all of them, and counts all of them.
	newest := rangeOp(&pb.RangeRequest{
		Key:        first,
		RangeEnd:   end,
		Limit:      10,
		SortTarget: pb.RangeRequest_MOD,
		SortOrder:  pb.RangeRequest_DESCEND,
	})
	if err := r.countKeys(ctx, keys, newest); err != nil {
		return err
	}

	_, err := r.bulkTxn(ctx, "a large deletion", &pb.TxnRequest{Compare: sameRound, Success: []*pb.RequestOp{
		{
			Request: &pb.RequestOp_RequestDeleteRange{
				RequestDeleteRange: &pb.DeleteRangeRequest{Key: first, RangeEnd: end},
			},
		},
		putOp(&pb.PutRequest{Key: counter}),
	}})
	if err != nil {
		return err
	}
	r.bulk.manyKeysRounds++
	r.sizes.observe(manyKeysSize, int64(keys)*longKeyBytes)
	return r.countKeys(ctx, 0, newest)
}

func rangeOp(get *pb.RangeRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: get}}
}

// countKeys reads the ranges, and fails the run unless they have want keys in total.
func (r *run) countKeys(ctx context.Context, want int, ranges ...*pb.RequestOp) error {
	response, err := r.bulkTxn(ctx, "reads of many keys", &pb.TxnRequest{Success: ranges})
	if err != nil {
		return err
	}
	got := 0
	for _, one := range response.Responses {
		got += int(one.GetResponseRange().GetCount())
	}
	r.board.Count(judgeBulk, 1)
	if got != want {
		r.board.Reject(judgeBulk, "%d ranges from %.13s on have %d keys, not %d",
			len(ranges), ranges[0].GetRequestRange().Key, got, want)
		return errRejected
	}
	return nil
}
