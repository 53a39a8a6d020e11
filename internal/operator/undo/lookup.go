package undo

import (
	"bytes"
	"context"
	"iter"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/format/mvccwire"
	"flotilla/server/backup"
)

const (
	// batchKeys and batchBytes bound the keys that are compared at once, and so their memory.
	batchKeys  = 10_000
	batchBytes = 8 << 20
	// txnKeys and txnBytes bound one transaction that reads single keys, so that its answer takes a
	// fraction of a second on a thin link.
	txnKeys  = 256
	txnBytes = 1 << 20
	// rangeFraming is the most that a read in a transaction takes besides its key: three tags and
	// three lengths.
	rangeFraming = 3 + 3*5
)

// expectedBytes is the size of a read of k and its answer, if the live value is about as large as
// the saved ones.
func expectedBytes(k backup.KeyChange) int {
	return rangeFraming + len(k.Key) + max(len(k.Before.Value), len(k.After.Value))
}

// lookupBatches divides keys into batches for lookUp. A batch is valid until the next is yielded.
func lookupBatches(keys iter.Seq2[backup.KeyChange, error]) iter.Seq2[[]backup.KeyChange, error] {
	return func(yield func([]backup.KeyChange, error) bool) {
		var batch []backup.KeyChange
		size := 0
		for k, err := range keys {
			if err != nil {
				yield(nil, err)
				return
			}
			batch, size = append(batch, k), size+expectedBytes(k)
			if len(batch) == batchKeys || size >= batchBytes {
				if !yield(batch, nil) {
					return
				}
				batch, size = batch[:0], 0
			}
		}
		if len(batch) > 0 {
			yield(batch, nil)
		}
	}
}

// lookUp returns the live pair of each key of a sorted batch. It is zero if the key is missing.
//
// One range is several times cheaper than a read for each of its keys. So a batch that needs
// several transactions is read as a range, unless that has more than twice as many keys.
func lookUp(ctx context.Context, live Keyspace, batch []backup.KeyChange, l Limits) (pairs []mvccwire.KeyValue, _ error) {
	if fitInTxn(batch, l) < len(batch) {
		span := mvccwire.KeyRange{Key: batch[0].Key, End: append(bytes.Clone(batch[len(batch)-1].Key), 0)}
		r, err := live.Range(ctx, &pb.RangeRequest{Key: span.Key, RangeEnd: span.End, CountOnly: true})
		if err != nil {
			return nil, err
		}
		if r.Count <= 2*int64(len(batch)) {
			return readSpan(ctx, live, batch, span)
		}
	}
	for rest := batch; len(rest) > 0; rest = batch[len(pairs):] {
		found, err := readEach(ctx, live, rest[:fitInTxn(rest, l)])
		if err != nil {
			return nil, err
		}
		pairs = append(pairs, found...)
	}
	return pairs, nil
}

// fitInTxn returns how many of the first keys one transaction can read. That is at least one.
func fitInTxn(keys []backup.KeyChange, l Limits) int {
	size := 0
	for i, k := range keys {
		size += expectedBytes(k)
		if i > 0 && (i == min(l.Operations, txnKeys) || size > min(l.Bytes, txnBytes)) {
			return i
		}
	}
	return len(keys)
}

// readSpan is lookUp by reading span, a range that contains the batch.
func readSpan(ctx context.Context, live Keyspace, batch []backup.KeyChange, span mvccwire.KeyRange) ([]mvccwire.KeyValue, error) {
	pairs := make([]mvccwire.KeyValue, len(batch))
	byKey := func(k backup.KeyChange, key []byte) int { return bytes.Compare(k.Key, key) }
	for pair, err := range livePairs(ctx, live, span) {
		if err != nil {
			return nil, err
		}
		if i, found := slices.BinarySearchFunc(batch, pair.Key, byKey); found {
			pairs[i] = pair
		}
	}
	return pairs, nil
}

// readEach is lookUp by one transaction.
func readEach(ctx context.Context, live Keyspace, batch []backup.KeyChange) ([]mvccwire.KeyValue, error) {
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
