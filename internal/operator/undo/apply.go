package undo

import (
	"context"
	"errors"
	"fmt"
	"iter"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// Limits bound one transaction.
type Limits struct{ Bytes, Operations int }

// Progress says how much of a plan is written.
type Progress struct {
	Keys, Transactions int
	// Revision is that of the last transaction.
	Revision int64
}

// ConflictError says that a key has changed since it was compared. The transaction with that key
// has changed nothing.
type ConflictError struct{ Key []byte }

// Error names the key.
func (e *ConflictError) Error() string {
	return fmt.Sprintf("the key %.200q has changed since the difference was read", e.Key)
}

// Transactions returns how many transactions Apply needs.
func (p *Plan) Transactions() (int, error) {
	n := len(p.objects)
	for _, err := range p.plainBatches() {
		if err != nil {
			return 0, err
		}
		n++
	}
	return n, nil
}

// Apply writes the plan, and calls report after each transaction. It must be called only once.
//
// A key that has changed since the comparison is never written. If the request was for a change, or
// only for missing keys, Apply goes on without it, and adds it to Late. Otherwise the moment can no
// longer be reached, and it stops with a *ConflictError. Any error of live stops it too. done
// covers the transactions before that.
func (p *Plan) Apply(ctx context.Context, live Keyspace, report func(Progress)) (done Progress, _ error) {
	for _, batches := range []iter.Seq2[[]Difference, error]{p.plainBatches(), p.objectBatches()} {
		for batch, err := range batches {
			if err == nil {
				err = p.write(ctx, live, batch, &done)
			}
			if err != nil {
				return done, err
			}
			report(done)
		}
	}
	return done, nil
}

// write writes those keys of batch that have not changed, in one transaction, and adds it to done.
func (p *Plan) write(ctx context.Context, live Keyspace, batch []Difference, done *Progress) error {
	for len(batch) > 0 {
		r, err := live.Txn(ctx, transaction(batch...))
		if err != nil {
			return err
		}
		if r.Succeeded {
			*done = Progress{done.Keys + len(batch), done.Transactions + 1, r.GetHeader().GetRevision()}
			return nil
		}

		var unchanged []Difference
		for i, d := range batch {
			if i >= len(r.Responses) || pairIn(r.Responses[i]).ModRevision == d.Now.ModRevision {
				unchanged = append(unchanged, d)
			} else if err := p.leave(ctx, live, d); err != nil {
				return err
			}
		}
		if len(unchanged) == len(batch) {
			return errors.New("the keyspace has refused a transaction although none of its keys has changed")
		}
		batch = unchanged
	}
	return nil
}

// leave takes d out of the plan, because its key has changed since the comparison.
func (p *Plan) leave(ctx context.Context, live Keyspace, d Difference) (err error) {
	d.Now, err = livePair(ctx, live, d.Key)
	if err != nil {
		return err
	}
	p.Counts[d.Action]--
	d.Action, d.Now.Key = p.request.decide(d, true), nil
	switch {
	case d.Action == none:
		return nil
	case p.request.Change == nil && !p.request.MissingOnly:
		return &ConflictError{Key: d.Key}
	}
	p.Counts[d.Action]++
	return p.late.Add(d)
}

// plainBatches divides the writes, other than those to objects of Kubernetes, into transactions
// within the limits. A write that exceeds them by itself gets one of its own, which the keyspace
// may still accept.
func (p *Plan) plainBatches() iter.Seq2[[]Difference, error] {
	return func(yield func([]Difference, error) bool) {
		var batch []Difference
		size, l := 0, p.request.Limits
		for d, err := range p.Differences() {
			if err != nil {
				yield(nil, err)
				return
			}
			if !d.Writes() || d.IsObject {
				continue
			}
			// The size of a message is the sum of the sizes of its repeated fields' elements.
			added := proto.Size(transaction(d))
			if len(batch) > 0 && (len(batch) == l.Operations || size+added > l.Bytes) {
				if !yield(batch, nil) {
					return
				}
				batch, size = nil, 0
			}
			d.Now.Value = nil // It is not sent, so the limits do not bound its memory.
			batch, size = append(batch, d), size+added
		}
		if len(batch) > 0 {
			yield(batch, nil)
		}
	}
}

// transaction returns the writes of batch, each guarded by the revision at which its key was last
// changed. That revision is 0 for a missing key. If a guard fails, the transaction reads those
// revisions instead.
func transaction(batch ...Difference) *pb.TxnRequest {
	txn := &pb.TxnRequest{}
	for _, d := range batch {
		txn.Compare = append(txn.Compare, &pb.Compare{
			Key:         d.Key,
			Target:      pb.Compare_MOD,
			Result:      pb.Compare_EQUAL,
			TargetUnion: &pb.Compare_ModRevision{ModRevision: d.Now.ModRevision},
		})
		write := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: d.Key, Value: d.Then.Value}}}
		if d.Action == Delete {
			write.Request = &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: d.Key}}
		}
		txn.Success = append(txn.Success, write)
		txn.Failure = append(txn.Failure, readOp(&pb.RangeRequest{Key: d.Key, KeysOnly: true}))
	}
	return txn
}
