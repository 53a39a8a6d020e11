package undo

import (
	"context"
	"iter"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/format/mvccwire"
	"flotilla/server/backup"
)

const (
	// lookupKeys and lookupBytes bound one request for single keys, so that its answer takes a
	// fraction of a second on a thin link.
	lookupKeys  = 256
	lookupBytes = 1 << 20
	// rangeFraming is the most that a read in a transaction takes besides its key: three tags and
	// three lengths.
	rangeFraming = 3 + 3*5
)

// lookupBatches divides keys into batches for lookUp. It expects each live value to be about as
// large as the saved ones. A batch is valid until the next one is yielded.
func lookupBatches(keys iter.Seq2[backup.KeyChange, error], l Limits) iter.Seq2[[]backup.KeyChange, error] {
	return func(yield func([]backup.KeyChange, error) bool) {
		var batch []backup.KeyChange
		size := 0
		for k, err := range keys {
			if err != nil {
				yield(nil, err)
				return
			}
			added := rangeFraming + len(k.Key) + max(len(k.Before.Value), len(k.After.Value))
			isFull := len(batch) == min(l.Operations, lookupKeys) || size+added > min(l.Bytes, lookupBytes)
			if isFull && len(batch) > 0 {
				if !yield(batch, nil) {
					return
				}
				batch, size = batch[:0], 0
			}
			batch, size = append(batch, k), size+added
		}
		if len(batch) > 0 {
			yield(batch, nil)
		}
	}
}

// lookUp returns the live pair of each key, which is zero if the key is missing.
func lookUp(ctx context.Context, live Keyspace, batch []backup.KeyChange) ([]mvccwire.KeyValue, error) {
	reads := &pb.TxnRequest{}
	for _, k := range batch {
		reads.Success = append(reads.Success, readOp(&pb.RangeRequest{Key: k.Key}))
	}
	pairs := make([]mvccwire.KeyValue, len(batch))
	if r, err := live.Txn(ctx, reads); err == nil && len(r.Responses) == len(batch) {
		for i, response := range r.Responses {
			pairs[i] = pairIn(response)
		}
		return pairs, nil
	}

	// The values may have outgrown one answer, the nodes may allow fewer operations than assumed,
	// or a node may have failed. Single reads overcome all three, and meet any other cause again.
	for i, k := range batch {
		pair, err := livePair(ctx, live, k.Key)
		if err != nil {
			return nil, err
		}
		pairs[i] = pair
	}
	return pairs, nil
}

// livePair returns the live pair of key, which is zero if the key is missing.
func livePair(ctx context.Context, live Keyspace, key []byte) (mvccwire.KeyValue, error) {
	return onlyPair(livePairs(ctx, live, mvccwire.KeyRange{Key: key}))
}

// onlyPair returns the pair of a range of one key, or the zero pair.
func onlyPair(pairs iter.Seq2[mvccwire.KeyValue, error]) (mvccwire.KeyValue, error) {
	for pair, err := range pairs {
		return pair, err
	}
	return mvccwire.KeyValue{}, nil
}

func readOp(q *pb.RangeRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: q}}
}

// pairIn returns the pair that the read of one key has found, or the zero pair.
func pairIn(r *pb.ResponseOp) mvccwire.KeyValue {
	if found := r.GetResponseRange().GetKvs(); len(found) > 0 {
		return pairOf(found[0])
	}
	return mvccwire.KeyValue{}
}
