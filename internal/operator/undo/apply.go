package undo

import (
	"bytes"
	"context"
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
type ConflictError struct {
	// Key is nil if it could not be found out.
	Key []byte
}

// Error names the key.
func (e *ConflictError) Error() string {
	if e.Key == nil {
		return "a key has changed since the difference was read"
	}
	return fmt.Sprintf("the key %.200q has changed since the difference was read", e.Key)
}

// Transactions returns how many transactions Apply needs.
func (p *Plan) Transactions(l Limits) (n int, _ error) {
	for _, err := range p.transactions(l) {
		if err != nil {
			return 0, err
		}
		n++
	}
	return n, nil
}

// Apply writes the plan, and calls report after each transaction. It stops at the first one that
// fails, with a *ConflictError or the error of live. done covers those before it.
func (p *Plan) Apply(ctx context.Context, live Keyspace, l Limits, report func(Progress)) (done Progress, _ error) {
	for txn, err := range p.transactions(l) {
		if err != nil {
			return done, err
		}
		r, err := live.Txn(ctx, txn)
		if err != nil {
			return done, err
		}
		if !r.Succeeded {
			return done, &ConflictError{Key: findChanged(ctx, live, txn.Compare)}
		}
		done = Progress{done.Keys + len(txn.Success), done.Transactions + 1, r.GetHeader().GetRevision()}
		report(done)
	}
	return done, nil
}

// transactions divides the writes into transactions within l. A write that exceeds l by itself gets
// one of its own, which the keyspace may still accept.
func (p *Plan) transactions(l Limits) iter.Seq2[*pb.TxnRequest, error] {
	return func(yield func(*pb.TxnRequest, error) bool) {
		txn, size := &pb.TxnRequest{}, 0
		for d, err := range p.Differences() {
			if err != nil {
				yield(nil, err)
				return
			}
			if !d.Writes() {
				continue
			}
			// The size of a message is the sum of the sizes of its repeated fields' elements.
			one := d.transaction()
			added := proto.Size(one)
			n := len(txn.Success)
			if n > 0 && (n == l.Operations || size+added > l.Bytes || needsOwnRevision(d.Key) || needsOwnRevision(txn.Compare[0].Key)) {
				if !yield(txn, nil) {
					return
				}
				txn, size = &pb.TxnRequest{}, 0
			}
			txn.Compare, txn.Success = append(txn.Compare, one.Compare...), append(txn.Success, one.Success...)
			size += added
		}
		if len(txn.Success) > 0 {
			yield(txn, nil)
		}
	}
}

// needsOwnRevision reports whether key is an object of Kubernetes. Its clients resume a watch after
// the last revision that they have seen, so they would miss further changes in that revision.
func needsOwnRevision(key []byte) bool { return bytes.HasPrefix(key, []byte("/registry/")) }

// transaction returns the write of d, guarded by the revision at which the key was last changed.
// That revision is 0 for a missing key.
func (d Difference) transaction() *pb.TxnRequest {
	unchanged := &pb.Compare{
		Key:         d.Key,
		Target:      pb.Compare_MOD,
		Result:      pb.Compare_EQUAL,
		TargetUnion: &pb.Compare_ModRevision{ModRevision: d.Now.ModRevision},
	}
	write := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: d.Key, Value: d.Then.Value}}}
	if d.Action == Delete {
		write.Request = &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: d.Key}}
	}
	return &pb.TxnRequest{Compare: []*pb.Compare{unchanged}, Success: []*pb.RequestOp{write}}
}

// findChanged returns the key of the first guard that no longer holds, or nil.
func findChanged(ctx context.Context, live Keyspace, guards []*pb.Compare) []byte {
	for _, guard := range guards {
		r, err := live.Range(ctx, &pb.RangeRequest{Key: guard.Key, KeysOnly: true})
		if err != nil {
			return nil
		}
		revision := int64(0)
		if len(r.Kvs) > 0 {
			revision = r.Kvs[0].ModRevision
		}
		if revision != guard.GetModRevision() {
			return guard.Key
		}
	}
	return nil
}
