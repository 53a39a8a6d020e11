package etcd

import (
	"context"
	"errors"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"flotilla/internal/util/syncutil"
	"flotilla/mvcc/mvccwire"
)

// This file deletes the lock key of a Lock or Campaign that has failed. Requests with one lease
// share a key and reach the log in any order, so the key must stay if another of them may have won
// the lock. A lock key that stays ends with its lease.

// mayHaveCommitted reports whether a write that has failed with err may take effect all the same.
func mayHaveCommitted(err error) bool {
	return errors.Is(err, rpctypes.ErrGRPCTimeout) || errors.Is(err, statusOf(mvccwire.ErrAnswerDropped))
}

// unchangedSince returns the condition that key was last written at revision.
func unchangedSince(key []byte, revision int64) []*pb.Compare {
	return []*pb.Compare{{
		Key:         key,
		Target:      pb.Compare_MOD,
		TargetUnion: &pb.Compare_ModRevision{ModRevision: revision},
	}}
}

// withdraw deletes the lock key that a failed request is known to have written. It must keep the
// key in two cases:
//   - A later request has written the key again.
//   - An earlier request has written it too and it is the oldest lock key, so that request may hold
//     the lock.
//
// In those cases the key is deleted only if the other requests were cancelled as well.
func (c *call) withdraw(lock lockKey, written *mvccpb.KeyValue) {
	op := deleteOp(lock.key)
	// An earlier request has written the key too. Delete it only if it does not hold the lock. The
	// comparison says that no key of the lock is older than this one, so the delete is the branch
	// for failure.
	if written.Version > 1 {
		all := oldestLockKey(lock.name)
		oldest := &pb.Compare{
			Key:         all.Key,
			RangeEnd:    all.RangeEnd,
			Target:      pb.Compare_CREATE,
			Result:      pb.Compare_GREATER,
			TargetUnion: &pb.Compare_CreateRevision{CreateRevision: lock.created - 1},
		}
		op = &pb.RequestOp{
			Request: &pb.RequestOp_RequestTxn{
				RequestTxn: &pb.TxnRequest{Compare: []*pb.Compare{oldest}, Failure: []*pb.RequestOp{op}},
			},
		}
	}
	_ = c.cancelLockRequest(lock, written.ModRevision, op) // there is no caller left to report to
}

// withdrawUnknown deletes the lock key of a request whose write had an unknown outcome, if that
// write commits.
//
// Once the log says that the request is cancelled, no leader admits its write. But a write that was
// admitted just before may still follow in the log, so the key is checked again for as long as a
// request may take.
func (c *call) withdrawUnknown(lock lockKey) {
	// No key has this revision, so the delete never runs. It only makes the transaction go through
	// the log.
	const never = -1
	for delay, waited := maxRetryBackoff, time.Duration(0); ; delay *= 2 {
		// The delays double, so once half of the timeout has passed the next one would exceed it.
		if c.cancelLockRequest(lock, never, deleteOp(lock.key)) != nil ||
			waited > c.server.cfg.requestTimeout()/2 ||
			syncutil.Sleep(c.keyspace.ctx, delay) != nil {
			return
		}
		waited += delay
	}
}

// cancelLockRequest says in the log that the lock's request is cancelled, and runs op if the key
// was last written at revision. If the key is left and none of the requests that wrote it still
// wants it, cancelLockRequest deletes it.
func (c *call) cancelLockRequest(lock lockKey, revision int64, op *pb.RequestOp) error {
	readKey := rangeOp(&pb.RangeRequest{Key: lock.key, KeysOnly: true})
	left, err := c.retryUntilAnswered(mvccwire.ClaimMark{Request: lock.request}.Append(nil), &pb.TxnRequest{
		Compare: unchangedSince(lock.key, revision),
		Success: []*pb.RequestOp{op, readKey},
		Failure: []*pb.RequestOp{readKey},
	})
	if err != nil || len(left.found) == 0 {
		return err
	}

	kv := left.found[0]
	ctx, cancel := context.WithTimeout(c.ctx, c.server.cfg.ElectionTimeout)
	defer cancel()
	seen := mvccwire.KeyValue{
		Key:            kv.Key,
		CreateRevision: kv.CreateRevision,
		ModRevision:    kv.ModRevision,
		Version:        kv.Version,
	}
	if c.server.node.ClaimAbandoned(ctx, c.keyspace.id, seen) {
		_, err = c.retryUntilAnswered(nil, &pb.TxnRequest{
			Compare: unchangedSince(lock.key, kv.ModRevision),
			Success: []*pb.RequestOp{deleteOp(lock.key)},
		})
	}
	return err
}

// retryUntilAnswered repeats a transaction until the keyspace has answered it or c.ctx ends. A
// refusal under the alarm CORRUPT does not count as an answer, because the alarm may be disarmed.
func (c *call) retryUntilAnswered(tag []byte, t *pb.TxnRequest) (txnResult, error) {
	for {
		out, err := c.transactTagged(tag, t)
		delay := maxRetryBackoff
		if errors.Is(err, statusOf(mvccwire.ErrCorrupt)) {
			delay = c.server.cfg.ElectionTimeout
		} else if !isTransient(err) {
			return out, err
		}
		if syncutil.Sleep(c.ctx, delay) != nil {
			return out, err
		}
	}
}
